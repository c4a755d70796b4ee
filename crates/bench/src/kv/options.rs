//! Load generator options.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The type of server under test, which determines the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// Kontiki, over RESP.
    Kontiki,
    /// A standalone Redis server.
    Redis,
    /// A Redis Cluster. Clients route keys by slot and follow redirects.
    RedisCluster,
    /// etcd, over gRPC.
    Etcd,
}

impl Target {
    /// All targets, in help text order.
    pub const ALL: [Self; 4] = [Self::Kontiki, Self::Redis, Self::RedisCluster, Self::Etcd];

    /// Returns the name used on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kontiki => "kontiki",
            Self::Redis => "redis",
            Self::RedisCluster => "redis-cluster",
            Self::Etcd => "etcd",
        }
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|target| target.name() == name);
        found.ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("unknown target '{name}': expected one of {names}")
        })
    }
}

/// Options for one benchmark run. [`KvOptions::new`] sets the documented defaults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KvOptions {
    /// The server type.
    pub target: Target,
    /// `host:port` of each server, assigned to clients round-robin. For a Redis Cluster, the seed
    /// nodes that supply the slot map.
    pub addresses: Vec<String>,
    /// Password for RESP targets.
    pub password: Option<String>,
    /// Concurrent clients. Default 64.
    pub clients: usize,
    /// Number of connections shared by etcd clients. Default (`None`): one per client.
    pub connections: Option<usize>,
    /// Pipeline depth per client. Default 1. For etcd, the number of concurrent calls.
    pub pipeline: usize,
    /// Number of replicas that must acknowledge each RESP write, checked with a pipelined `WAIT`.
    /// Fewer counts as an error. Default 0: `WAIT` is not sent.
    pub wait: u32,
    /// Value size in bytes. Default 128.
    pub value_bytes: usize,
    /// Number of distinct 16-byte keys, chosen uniformly. Default 10,000.
    pub keys: u64,
    /// Fraction of operations that are reads, from 0 to 1. Default 0.
    pub read_share: f64,
    /// Measurement duration. Default: 10 s unless `ops` is set. The run ends at whichever limit is
    /// reached first.
    pub seconds: Option<f64>,
    /// Number of operations to measure. Default: no limit.
    pub ops: Option<u64>,
    /// Warm-up duration. Default 1 s.
    pub warm_up_seconds: f64,
    /// Whether to write every key once before the warm-up. Default (`None`): only if the workload
    /// has reads.
    pub fill: Option<bool>,
    /// Random seed for keys, values and the read/write sequence. Default 1.
    pub seed: u64,
    /// Ids of the server processes whose CPU time is measured. Default (empty): the local processes
    /// listening on `addresses`.
    pub server_pids: Vec<u32>,
    /// Prometheus endpoints (`http://host:port/metrics`) whose fsync counters are summed.
    pub metrics_urls: Vec<String>,
}

impl KvOptions {
    /// Returns the default options for the given servers.
    pub fn new(target: Target, addresses: Vec<String>) -> Self {
        Self {
            target,
            addresses,
            password: None,
            clients: 64,
            connections: None,
            pipeline: 1,
            wait: 0,
            value_bytes: 128,
            keys: 10_000,
            read_share: 0.0,
            seconds: None,
            ops: None,
            warm_up_seconds: 1.0,
            fill: None,
            seed: 1,
            server_pids: Vec::new(),
            metrics_urls: Vec::new(),
        }
    }

    /// Validates the options, returning a message for the first invalid one.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let finite = |seconds: f64| (0.0..=1e6).contains(&seconds);
        match self {
            _ if self.addresses.is_empty() => Err("at least one address is needed"),
            _ if self.clients == 0 => Err("at least one client is needed"),
            _ if self.connections == Some(0) => Err("at least one connection is needed"),
            _ if self.pipeline == 0 => Err("the pipeline must be at least 1 deep"),
            _ if self.keys == 0 => Err("at least one key is needed"),
            _ if self.keys > 1_000_000_000_000 => Err("at most 10^12 keys"),
            _ if !(0.0..=1.0).contains(&self.read_share) => Err("the read share is from 0 to 1"),
            _ if !finite(self.warm_up_seconds) => Err("the warm-up must be 0 to 10^6 seconds"),
            _ if !self.seconds.is_none_or(finite) => Err("the run must be 0 to 10^6 seconds long"),
            _ => Ok(()),
        }
    }

    pub(crate) fn should_fill(&self) -> bool {
        self.fill.unwrap_or(self.read_share > 0.0)
    }

    pub(crate) fn warm_up(&self) -> Duration {
        Duration::from_secs_f64(self.warm_up_seconds)
    }

    /// Returns the measurement's time limit, if any.
    pub(crate) fn length(&self) -> Option<Duration> {
        let default = if self.ops.is_none() { Some(10.0) } else { None };
        self.seconds.or(default).map(Duration::from_secs_f64)
    }
}
