//! A soak test. Clients never reuse a key, channel, script, name or connection, and leave no data
//! behind. Each node's memory, descriptors and disk must level off.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use kontiki_testkit::form::parameter;
use kontiki_testkit::procfs::rss_bytes;
use kontiki_testkit::resp;
use kontiki_testkit::skip::lacks_procfs;

use crate::support::{Cluster, TIMEOUT, figure, http, temp_dir};

const NODES: usize = 3;
const CLIENTS: usize = 6;

/// The number of equal periods of a run. The first half fills the caches and the log.
const PERIODS: usize = 6;

/// Small caches and a short log, which fill early.
const SETTINGS: [(&str, &str); 4] = [
    ("KONTIKI_MEMORY", "24MiB"),
    ("KONTIKI_LOG_KEEP", "4MiB"),
    ("KONTIKI_SEGMENT_BYTES", "1MiB"),
    ("KONTIKI_ENTRY_BYTES_MAX", "1MiB"),
];

/// Each resource, with the growth that counts as noise.
const RESOURCES: [(&str, u64); 3] =
    [("memory in MiB", 16), ("descriptors", 24), ("disk in MiB", 16)];

/// The commands of one connection. `#` stands for a unique name, and `@` for a long one, which makes
/// a leak visible within minutes. The connection closes with a subscription and an open transaction.
const COMMANDS: [&str; 20] = [
    "CLIENT SETNAME #",
    "CLIENT TRACKING ON",
    "GET tracked@",
    "SET expiring# @ PX 500",
    "MSET a# 1 b# 2 c# 3",
    "HSET hash# @ 1",
    "XADD stream# * field 1",
    "DEL a# b# c# hash# stream#",
    "BLPOP a@ b@ c@ d@ 0.01",
    "XREAD BLOCK 10 STREAMS e@ $",
    "EVAL return(redis.call('SET',KEYS[1],'#','PX',500)) 1 script#",
    "EVAL return(redis.error_reply(ARGV[1])) 0 EXPECTED@",
    "AUTH @ wrong",
    "PUBLISH @ message",
    "HELLO 3",
    "PSUBSCRIBE #*",
    "SUBSCRIBE @",
    "WATCH watched@",
    "MULTI",
    "SET queued@ 1",
];

#[test]
#[ignore = "nightly"]
fn nightly_resources_level_off_under_churn() {
    if lacks_procfs() {
        return;
    }
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(NODES, &dir, 3, &SETTINGS);
    let period = Duration::from_secs(parameter("PERIOD_SECONDS", 20));
    let rounds = AtomicU64::new(0);
    let usage = [(); PERIODS].map(|()| run_period(&cluster, period, &rounds));
    figure("rounds", rounds.into_inner());

    let mut growing = Vec::new();
    for node in 0..NODES {
        for (index, (resource, noise)) in RESOURCES.into_iter().enumerate() {
            let name = format!("node {}, {resource}", cluster.nodes[node].id);
            let series = usage.map(|period| period[node][index]);
            figure(&name.replace(' ', "_"), format!("{series:?}"));
            if series[..PERIODS / 2].iter().all(|early| series[PERIODS - 1] > early + noise) {
                growing.push((name, series));
            }
        }
    }
    assert!(growing.is_empty(), "still growing: {growing:?}");
}

/// Runs the load, and returns each node's lowest use of the [`RESOURCES`]. Flushes and compactions
/// make a sawtooth, whose troughs rise only with a leak.
fn run_period(cluster: &Cluster, period: Duration, rounds: &AtomicU64) -> [[u64; 3]; NODES] {
    let end = Instant::now() + period;
    let mut lowest = [[u64::MAX; 3]; NODES];
    thread::scope(|scope| {
        for node in cluster.nodes.iter().cycle().take(CLIENTS) {
            scope.spawn(move || {
                while Instant::now() < end {
                    let round = rounds.fetch_add(1, Ordering::Relaxed);
                    run_round(&node.resp, &node.http, round).expect("a round");
                }
            });
        }
        while Instant::now() < end {
            for (node, lowest) in lowest.iter_mut().enumerate() {
                let sample = measure(cluster, node);
                *lowest = std::array::from_fn(|index| lowest[index].min(sample[index]));
            }
            thread::sleep(Duration::from_secs(1));
        }
    });
    lowest
}

fn run_round(redis: &str, console: &str, round: u64) -> io::Result<()> {
    let name = format!("{round:08}");
    let long_name = name.repeat(1000);
    let expand = |line: &str| -> Vec<String> {
        line.split(' ').map(|word| word.replace('#', &name).replace('@', &long_name)).collect()
    };
    // This client disconnects while it is blocked.
    let mut blocked = resp::Client::connect_with(redis, TIMEOUT)?;
    blocked.send(&expand("BLPOP abandoned@ 0"))?;
    let mut client = resp::Client::connect_with(redis, TIMEOUT)?;
    for line in COMMANDS {
        client.send(&expand(line))?;
        let mut reply = client.read_frame()?;
        // Evictions from the tracking table push invalidations, which have two elements.
        while reply.header() == ">2" {
            reply = client.read_frame()?;
        }
        let should_fail = line.contains("EXPECTED") || line.starts_with("AUTH");
        assert_eq!(reply.is_error(), should_fail, "{line}: {}", reply.header());
    }
    assert_eq!(
        http::get(console, &format!("/api/key?name={name}"), TIMEOUT).expect("a response").status,
        404
    );
    Ok(())
}

fn measure(cluster: &Cluster, node: usize) -> [u64; 3] {
    let pid = cluster.nodes[node].pid;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("a running node").count();
    let memory = rss_bytes(pid).expect("a running node");
    [memory >> 20, descriptors as u64, disk_bytes(&cluster.directory(node)) >> 20]
}

/// Returns the size of a file or directory, in which files may vanish meanwhile.
fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}
