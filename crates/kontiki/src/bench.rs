//! `kontiki bench`: the command-line front end of the benchmarks.

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Subcommand};
use kontiki_bench::garbage::{GarbageOptions, run_garbage};
use kontiki_bench::kv::{KvOptions, Target, run_kv, run_kv_at_rate};
use kontiki_bench::raft::Size;

#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Subcommand, Debug)]
enum BenchCommand {
    /// Run a read/write workload against a running store.
    Kv(Box<KvArgs>),
    /// Benchmark the Raft core alone: three in-memory replicas on one thread. To compare it with
    /// the `raft` crate: cargo run --release -p kontiki-raft-comparison.
    Raft {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Flush and compact a new state engine, and print the number of rows. For instruction counts.
    #[command(hide = true)]
    Storage {
        /// An empty directory.
        dir: PathBuf,
    },
    /// Test a node with malformed input, half-open connections and clients that never read.
    Garbage {
        /// RESP address of a node.
        #[arg(long, default_value = "127.0.0.1:7001")]
        resp: String,
        /// gRPC address of the same node.
        #[arg(long, default_value = "127.0.0.1:7101")]
        grpc: String,
        /// Number of malformed inputs to send.
        #[arg(long, default_value_t = 10_000)]
        count: u64,
        /// Random seed for the inputs.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args, Debug)]
struct KvArgs {
    /// System under test: redis, redis-cluster, etcd or kontiki.
    #[arg(long, default_value = "kontiki")]
    target: Target,
    /// Comma-separated server addresses. Clients are distributed over them.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7001", value_name = "HOST:PORT")]
    addr: Vec<String>,
    /// Password, for targets that use the Redis protocol.
    #[arg(long, env = "KONTIKI_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// File whose first line is the password.
    #[arg(long, env = "KONTIKI_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Number of connections shared by the clients of an etcd target [default: one per client].
    #[arg(long)]
    connections: Option<usize>,
    /// Pipeline depth: operations that a client sends before it waits for replies.
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    /// Send WAIT after each write, and require this many replicas to acknowledge it. Redis protocol
    /// only.
    #[arg(long, default_value_t = 0)]
    wait: u32,
    /// Value size in bytes.
    #[arg(long, default_value_t = 128, value_parser = crate::config::parse_size_or_zero)]
    value_bytes: u64,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// Fraction of operations that are reads, from 0 to 1.
    #[arg(long, default_value_t = 0.0)]
    read_share: f64,
    /// Skip preloading the keys, because an earlier run has written them.
    #[arg(long)]
    no_fill: bool,
    /// Measurement duration in seconds [default: 10 unless --ops is given].
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of operations to measure.
    #[arg(long)]
    ops: Option<u64>,
    /// Offered load in operations per second. Waiting for a free client counts as latency
    /// [default: as fast as the server replies].
    #[arg(long)]
    rate: Option<f64>,
    /// Warm-up duration in seconds.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Random seed for keys, values and the order of reads and writes.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Comma-separated PIDs whose CPU time is counted as server time [default: the processes
    /// listening on --addr].
    #[arg(long, value_delimiter = ',')]
    server_pids: Vec<u32>,
    /// Comma-separated metrics URLs of the servers, to report fsyncs, write amplification and
    /// per-stage timings.
    #[arg(long, value_delimiter = ',')]
    metrics: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: BenchArgs) -> Result<()> {
    match args.command {
        BenchCommand::Kv(args) => kv(*args),
        BenchCommand::Raft { json } => raft(json),
        BenchCommand::Storage { dir } => {
            let rows = kontiki_bench::storage::flush_and_compact(&dir);
            println!("{}", rows.map_err(|error| anyhow!(error))?);
            Ok(())
        }
        BenchCommand::Garbage { resp, grpc, count, seed, json } => {
            let report = run_garbage(&GarbageOptions::new(resp, grpc, count, seed))?;
            if json {
                println!("{}", serde_json::to_string_pretty(&report)?);
            } else {
                println!("{report:#?}");
            }
            match report.problems.first() {
                Some(problem) => Err(anyhow!("the node misbehaved: {problem}")),
                None => Ok(()),
            }
        }
    }
}

fn kv(args: KvArgs) -> Result<()> {
    let password = match (args.password, &args.password_file) {
        (None, Some(path)) => {
            let text = std::fs::read_to_string(path);
            let text = text.with_context(|| format!("cannot read {}", path.display()))?;
            text.lines().next().map(str::to_owned)
        }
        (password, _) => password,
    };
    let options = KvOptions {
        password,
        clients: args.clients,
        connections: args.connections,
        pipeline: args.pipeline,
        wait: args.wait,
        value_bytes: usize::try_from(args.value_bytes).unwrap_or(usize::MAX),
        keys: args.keys,
        read_share: args.read_share,
        seconds: args.seconds,
        ops: args.ops,
        warm_up_seconds: args.warm_up,
        fill: args.no_fill.then_some(false),
        seed: args.seed,
        server_pids: args.server_pids,
        metrics_urls: args.metrics,
        ..KvOptions::new(args.target, args.addr)
    };
    let report = match args.rate {
        Some(rate) => run_kv_at_rate(&options, rate)?,
        None => run_kv(&options)?,
    };
    if args.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        println!("{}", report.table());
    }
    Ok(())
}

fn raft(json: bool) -> Result<()> {
    let rows = kontiki_bench::raft::run(Size::Full);
    if json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
    } else {
        println!("{}", kontiki_bench::raft::table(&rows));
    }
    Ok(())
}
