//! Recovery time: from restarting a loaded, SIGKILLed cluster to the first linearizable read.
//!
//! Measured with a warm and a cold page cache, and for etcd and Redis if they are installed.

mod baselines;

use anyhow::{Context as _, Result, anyhow, ensure};
use kontiki_testkit::resp::{Client, Reply};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use self::baselines::{Etcd, Redis};
use crate::acceptance::dataset::{Dataset, fill, key, value};
use crate::acceptance::free_base_port;
use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;
use kontiki_testkit::process::Process;
use kontiki_testkit::program::{Program, is_installed};

const GOALS: [Goal; 1] = [Goal::AtMost("slowest_first_read_ms", 1500.0)];
/// Startup timeout.
const TIMEOUT: Duration = Duration::from_secs(60);
const DROP_CACHES: &str = "/proc/sys/vm/drop_caches";

/// A system under test that can be killed and restarted on its existing data.
trait Servers {
    /// Starts the servers without waiting for readiness.
    fn start(&mut self) -> Result<()>;
    /// Sends SIGKILL and waits for the servers to exit.
    fn kill(&mut self) -> Result<()>;
    /// Returns the client addresses.
    fn addresses(&self) -> Vec<SocketAddr>;
    /// Returns a function that reads a key linearizably, or yields `None` if the server is not
    /// ready.
    fn reader(&self) -> Reader;
}

type Reader = fn(SocketAddr, &str) -> Option<Vec<u8>>;

#[test]
#[ignore = "slow"]
fn killed_cluster_restarts_with_its_data() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut measurements = Measurements::new();
    let large = Dataset { keys: context.scaled(1 << 20, 50_000), value_bytes: 1024 };
    let small = Dataset { keys: 8 << 20, value_bytes: 128 };
    let data = context.scaled(vec![large, small], vec![large]);
    let mut slowest = Duration::ZERO;
    for data in data {
        let name = format!("kontiki_{}", data.value_bytes);
        let mut nodes = Nodes::bootstrap(context)?;
        fill(&nodes.addresses(), data)?;
        slowest = slowest.max(measure(context, &name, &mut nodes, data, &mut measurements)?);
        nodes.verify(data)?;
        nodes.remove(context)?;
    }
    if is_installed("redis-server") {
        let mut redis = Redis::new(context)?;
        redis.start()?;
        await_read(&redis, "nothing-yet", None)?;
        fill(&redis.addresses(), large)?;
        measure(context, "redis_1024", &mut redis, large, &mut measurements)?;
    }
    if is_installed("etcd") {
        let mut etcd = Etcd::new(context)?;
        etcd.start()?;
        etcd.fill(large)?;
        measure(context, "etcd_1024", &mut etcd, large, &mut measurements)?;
    }
    measurements.insert("slowest_first_read_ms".to_owned(), (slowest.as_millis() as u64).into());
    context.with_goals(measurements, &GOALS)
}

/// Restarts the servers repeatedly and returns the slowest recovery.
fn measure(
    context: &Context,
    name: &str,
    servers: &mut dyn Servers,
    data: Dataset,
    measurements: &mut Measurements,
) -> Result<Duration> {
    let key = key(data.keys - 1);
    let expected = value(data.keys - 1, data.value_bytes);
    let mut slowest = Duration::ZERO;
    measurements.insert(format!("{name}_payload_bytes"), data.bytes().into());
    for cached in [true, false] {
        if !cached && std::fs::write(DROP_CACHES, "1").is_err() {
            println!("the page cache cannot be dropped here");
            continue;
        }
        let mut durations = Vec::new();
        for _ in 0..context.scaled(5, 1) {
            servers.kill()?;
            if !cached {
                drop_page_cache()?;
            }
            let start = Instant::now();
            servers.start()?;
            await_read(servers, &key, Some(&expected))?;
            durations.push(start.elapsed());
        }
        slowest = slowest.max(durations.iter().copied().max().unwrap_or_default());
        let millis: Vec<u64> =
            durations.iter().map(|durations| durations.as_millis() as u64).collect();
        let cache = if cached { "cached" } else { "uncached" };
        println!("{name}, {cache}: first read after {millis:?} ms");
        measurements.insert(format!("{name}_{cache}_first_read_ms"), millis.into());
    }
    Ok(slowest)
}

/// Drops the page cache. Syncs first, since dirty pages cannot be dropped.
fn drop_page_cache() -> Result<()> {
    ensure!(Program::new("sync").succeeds()?, "sync failed");
    std::fs::write(DROP_CACHES, "3").context(DROP_CACHES)
}

/// Waits for the first successful read from any server, and compares it with `expected`.
fn await_read(servers: &dyn Servers, key: &str, expected: Option<&[u8]>) -> Result<()> {
    let stop = Arc::<AtomicBool>::default();
    let (sender, receiver) = channel();
    for address in servers.addresses() {
        let (read, key, stop) = (servers.reader(), key.to_owned(), Arc::clone(&stop));
        let sender = sender.clone();
        std::thread::spawn(move || {
            let first = wait::until("a first read", TIMEOUT, || {
                Ok(if stop.load(Ordering::Relaxed) {
                    Some(None)
                } else {
                    read(address, &key).map(Some)
                })
            });
            if let Ok(Some(value)) = first {
                let _ = sender.send(value);
            }
        });
    }
    drop(sender);
    let answer = receiver.recv_timeout(TIMEOUT);
    stop.store(true, Ordering::Relaxed);
    let answer = answer.map_err(|_| anyhow!("no read was answered within {TIMEOUT:?}"))?;
    if let Some(expected) = expected {
        ensure!(answer == expected, "the first read of {key} is not what was written");
    }
    Ok(())
}

/// Sends `GET` on a new connection. Returns `None` on any error.
fn read_redis(address: SocketAddr, key: &str) -> Option<Vec<u8>> {
    let mut client = Client::connect(address).ok()?;
    match client.call(&["GET", key]).ok()? {
        Reply::Bulk(value) => Some(value),
        Reply::Nil => Some(Vec::new()),
        _ => None,
    }
}

/// A three-node Kontiki cluster with the defaults of `up`.
struct Nodes<'a> {
    context: &'a Context,
    base: u16,
    up: Option<Process>,
    cluster: Option<Cluster>,
}

impl<'a> Nodes<'a> {
    fn bootstrap(context: &'a Context) -> Result<Nodes<'a>> {
        let base = free_base_port()?;
        let cluster = Some(context.cluster_at(base, &[], &[])?);
        Ok(Nodes { context, base, up: None, cluster })
    }

    /// Returns the cluster, first waiting for any pending start.
    fn cluster(&mut self) -> Result<&mut Cluster> {
        if let Some(up) = self.up.take() {
            self.cluster = Some(Cluster::launch(up, &self.context.scratch)?);
        }
        self.cluster.as_mut().context("a cluster that runs")
    }

    /// Verifies a sample of the acknowledged writes.
    fn verify(&mut self, data: Dataset) -> Result<()> {
        let mut client = self.cluster()?.connect(1)?;
        for number in (0..data.keys).step_by((data.keys / 1000).max(1) as usize) {
            let reply = client.call(&["GET", &key(number)])?;
            ensure!(
                reply == Reply::Bulk(value(number, data.value_bytes)),
                "key {number} is not what was written"
            );
        }
        Ok(())
    }

    fn remove(mut self, context: &Context) -> Result<()> {
        self.cluster()?;
        if let Some(cluster) = self.cluster.take() {
            cluster.kill_all();
        }
        remove(&context.scratch.join("data"))
    }
}

fn remove(path: &Path) -> Result<()> {
    std::fs::remove_dir_all(path).with_context(|| path.display().to_string())
}

impl Servers for Nodes<'_> {
    fn start(&mut self) -> Result<()> {
        let log = self.context.fresh_log();
        let program = Program::new(&self.context.binary).args(self.context.up_arguments(self.base));
        self.up = Some(program.spawn_logged(&log)?);
        Ok(())
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        (1..=3).map(|node| SocketAddr::from(([127, 0, 0, 1], self.base + node))).collect()
    }

    fn reader(&self) -> Reader {
        read_redis
    }

    fn kill(&mut self) -> Result<()> {
        self.cluster()?.kill_all();
        Ok(())
    }
}
