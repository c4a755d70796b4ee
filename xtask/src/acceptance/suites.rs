//! The acceptance suites: for each item, its goal and the tests that check it.

use std::time::Duration;

/// A named group of related items.
pub(super) struct Suite {
    pub(super) name: &'static str,
    pub(super) items: &'static [Item],
}

/// An entry of a report.
pub(super) struct Item {
    /// The name for `--item`.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) timeout: Duration,
    /// Each a package and a filter for the names of its tests. Empty if the item only has a script.
    pub(super) tests: &'static [(&'static str, &'static str)],
}

const fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

pub(super) static SUITES: [Suite; 6] = [
    Suite { name: "failover", items: &FAILOVER },
    Suite { name: "simulation", items: &SIMULATION },
    Suite { name: "mapreduce", items: &MAPREDUCE },
    Suite { name: "moves", items: &MOVES },
    Suite { name: "disks", items: &DISKS },
    Suite { name: "operation", items: &OPERATION },
];

static FAILOVER: [Item; 16] = [
    Item {
        name: "up",
        title: "up is ready within 5 s, serves on all nodes, and has its data again after Ctrl-C",
        timeout: minutes(3),
        tests: &[("kontiki", "acceptance::failover::quick_start::")],
    },
    Item {
        name: "power-loss",
        title: "power loss on all nodes at 500 points, dropping unsynced bytes: no data loss",
        timeout: minutes(20),
        tests: &[("kontiki-sim", "power_loss_loses_nothing_acknowledged")],
    },
    Item {
        name: "syncs",
        title: "1,000 SETs: at least 1,000 fdatasync on the leader and on a follower",
        timeout: minutes(3),
        tests: &[("kontiki", "acceptance::failover::syncs::")],
    },
    Item {
        name: "without-syncs",
        title: "without fdatasync, the power-loss test detects data loss",
        timeout: minutes(20),
        tests: &[("kontiki-sim", "disabled_sync_loses_writes")],
    },
    Item {
        name: "emptied-directory",
        title: "an emptied directory under a known node id does not vote",
        timeout: minutes(3),
        tests: &[("kontiki", "acceptance::failover::empty_directory::")],
    },
    Item {
        name: "words",
        title: "the words of a dictionary through redis-cli --pipe at a follower, all read back",
        timeout: minutes(5),
        tests: &[("kontiki", "acceptance::failover::dictionary::")],
    },
    Item {
        name: "clients",
        title: "redis-py, ioredis and redis-benchmark work unchanged",
        timeout: minutes(10),
        tests: &[("kontiki", "acceptance::failover::stock_clients::")],
    },
    Item {
        name: "leader-killed",
        title: "the leader killed ten times and stopped: no error, no loss, gap below 500 ms",
        timeout: minutes(10),
        tests: &[("kontiki", "acceptance::failover::leader_killed::")],
    },
    Item {
        name: "programs",
        title: "stock queues, locks and counters survive a killed leader: exact, below 2 s",
        timeout: minutes(15),
        tests: &[("kontiki", "acceptance::failover::applications::")],
    },
    Item {
        name: "all-killed",
        title: "all three killed at once under load: every acknowledged write is there",
        timeout: minutes(5),
        tests: &[("kontiki", "acceptance::failover::all_killed::")],
    },
    Item {
        name: "minority",
        title: "a minority partition rejects reads and writes",
        timeout: minutes(5),
        tests: &[("kontiki", "acceptance::failover::minority::")],
    },
    Item {
        name: "speed",
        title: "writes and reads at 5 times etcd's, one-client latency below half of etcd's",
        timeout: minutes(30),
        tests: &[],
    },
    Item {
        name: "collections",
        title: "a million elements: as fast as ten, deleted within 5 ms, moved with waits below 50 ms",
        timeout: minutes(30),
        tests: &[],
    },
    Item {
        name: "raft",
        title: "the Raft core at half the time per entry of the raft crate, few allocations",
        timeout: minutes(10),
        tests: &[],
    },
    Item {
        name: "garbage",
        title: "garbage, half-open connections and a client that never reads do not affect other clients",
        timeout: minutes(5),
        tests: &[("kontiki", "acceptance::failover::garbage::")],
    },
    Item {
        name: "readme",
        title: "the commands in README and tutorial print their documented output",
        timeout: minutes(5),
        tests: &[("kontiki", "operations::docs::")],
    },
];

static SIMULATION: [Item; 6] = [
    Item {
        name: "seeds",
        title: "seeds with all faults at once pass, deterministically",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::simulation::seeds::")],
    },
    Item {
        name: "speed",
        title: "a store under load is simulated 5,000 times as fast as real time, cores faster",
        timeout: minutes(12),
        tests: &[],
    },
    Item {
        name: "planted-bugs",
        title: "every injected bug is detected, and its seed passes without the bug",
        timeout: minutes(60),
        tests: &[("kontiki-sim", "_bugs")],
    },
    Item {
        name: "scenarios",
        title: "every named scenario passes",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::simulation::fresh_seeds::")],
    },
    Item {
        name: "chaos",
        title: "real processes, killed, stopped and cut off for ten minutes: linearizable",
        timeout: minutes(15),
        tests: &[("kontiki", "acceptance::simulation::chaos::")],
    },
    Item {
        name: "timeline",
        title: "a deliberate stale read shows in the timeline",
        timeout: minutes(15),
        tests: &[("kontiki-sim", "stale_read_matches_golden_file")],
    },
];

static MAPREDUCE: [Item; 13] = [
    Item {
        name: "words",
        title: "word count and index: any split size matches an independent implementation",
        timeout: minutes(20),
        tests: &[("kontiki", "mr::words::")],
    },
    Item {
        name: "labs",
        title: "the cases of the course's test script as real processes, 50 trials in a row",
        timeout: minutes(55),
        tests: &[("kontiki", "mr::labs::")],
    },
    Item {
        name: "kills",
        title: "workers and the coordinator killed, a worker stopped beyond its lease: same output",
        timeout: minutes(30),
        tests: &[("kontiki", "mr::kills::")],
    },
    Item {
        name: "costs",
        title: "a killed worker costs at most 35 %, one that is ten times slower at most 50 %",
        timeout: minutes(30),
        tests: &[("kontiki", "mr::slowdown::")],
    },
    Item {
        name: "shuffle",
        title: "1,000 maps and 100 reduces, and a sort whose workers are replaced",
        timeout: minutes(40),
        tests: &[("kontiki", "mr::shuffle::")],
    },
    Item {
        name: "damage",
        title: "shuffle files with any byte flipped, zeroed or cut off: never a wrong output",
        timeout: minutes(20),
        tests: &[("kontiki", "mr::corruption::")],
    },
    Item {
        name: "streaming",
        title: "Python and awk jobs match the equivalent shell pipeline",
        timeout: minutes(10),
        tests: &[("kontiki", "mr::streaming::")],
    },
    Item {
        name: "mrjob",
        title: "a word count of mrjob's, unchanged",
        timeout: minutes(10),
        tests: &[("kontiki", "acceptance::mapreduce::mrjob::")],
    },
    Item {
        name: "speed",
        title: "near the speed of a program written for the task, many times Spark's",
        timeout: minutes(30),
        tests: &[],
    },
    Item {
        name: "large-sort",
        title: "4 GB sorted with 128 MiB under a hard limit",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::mapreduce::large_sort::")],
    },
    Item {
        name: "many-tasks",
        title: "10,000 maps and 10,000 reduces take little memory",
        timeout: minutes(10),
        tests: &[("kontiki-schedule", "large_job_stays_within_memory")],
    },
    Item {
        name: "machines",
        title: "no shared files: reducers fetch, and maps of a dead machine run again",
        timeout: minutes(10),
        tests: &[("kontiki", "mr::machines::")],
    },
    Item {
        name: "own-job",
        title: "the guide's custom jobs build and run as written",
        timeout: minutes(60),
        tests: &[("kontiki", "mr::own_job::")],
    },
];

static MOVES: [Item; 11] = [
    Item {
        name: "clients",
        title: "clients of Redis Cluster work unchanged before, during and after a rebalance",
        timeout: minutes(12),
        tests: &[("kontiki", "acceptance::moves::clients::")],
    },
    Item {
        name: "scale-out",
        title: "nine nodes against three, by the CPU time of the busiest",
        timeout: minutes(15),
        tests: &[],
    },
    Item {
        name: "big-move",
        title: "4,096 slots with 1 GB moved under load: exact, with cutovers below 50 ms",
        timeout: minutes(25),
        tests: &[("kontiki", "acceptance::moves::big_move::")],
    },
    Item {
        name: "kills",
        title: "nodes killed with -9 while slots move in both directions: no lost or duplicated writes",
        timeout: minutes(20),
        tests: &[
            ("kontiki", "acceptance::moves::kills::"),
            ("kontiki", "acceptance::moves::latency::"),
        ],
    },
    Item {
        name: "back-and-forth",
        title: "slots migrated back and forth under load: nothing lost",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::moves::back_and_forth::")],
    },
    Item {
        name: "transactions",
        title: "transfers over all groups while nodes are killed and slots move: exact, below 2 s",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::moves::transactions::")],
    },
    Item {
        name: "nodes",
        title: "nodes added, drained, removed and restarted under load: no error, gaps below 500 ms",
        timeout: minutes(15),
        tests: &[("kontiki", "acceptance::moves::nodes::")],
    },
    Item {
        name: "idle-groups",
        title: "1,000 idle groups on 3 nodes take below 3 % of a core each",
        timeout: minutes(5),
        tests: &[("kontiki", "idle_groups_quiesce")],
    },
    Item {
        name: "busy-groups",
        title: "256 groups under uniform load give 80 % of the throughput of four",
        timeout: minutes(5),
        tests: &[("kontiki", "many_groups_share_the_load")],
    },
    Item {
        name: "speed",
        title: "versus Redis Cluster with WAIT 1 and etcd in one run: writes at least as fast",
        timeout: minutes(20),
        tests: &[],
    },
    Item {
        name: "seeds",
        title: "fresh seeds pass and cover every fault; injected migration bugs are detected",
        timeout: minutes(300),
        tests: &[
            ("kontiki", "acceptance::simulation::fresh_seeds::"),
            ("kontiki-sim", "detects_migration_bugs"),
        ],
    },
];

static DISKS: [Item; 14] = [
    Item {
        name: "power-loss",
        title: "all nodes lose power at once 500 times, unsynced bytes of log and state lost",
        timeout: minutes(30),
        tests: &[
            ("kontiki-sim", "power_loss_loses_nothing_acknowledged"),
            ("kontiki-storage", "lsm_engine_survives_power_loss"),
        ],
    },
    Item {
        name: "large-data",
        title: "20 million keys in 512 MiB: random reads at half the rate of little data, also in a cgroup",
        timeout: minutes(180),
        tests: &[("kontiki", "acceptance::disks::large_data::")],
    },
    Item {
        name: "restart",
        title: "1 GB written, all nodes killed with -9: first linearizable read within 1.5 s",
        timeout: minutes(40),
        tests: &[("kontiki", "acceptance::disks::restart::")],
    },
    Item {
        name: "aged",
        title: "15 minutes of sessions, locks, a backlog and flushes: costs level off, no election",
        timeout: minutes(30),
        tests: &[],
    },
    Item {
        name: "large-collections",
        title: "collections of 400 MB migrated, backed up and restored within 1.5 x 128 MiB",
        timeout: minutes(40),
        tests: &[],
    },
    Item {
        name: "large-values",
        title: "32 MiB values cause no elections, and keep nodes within 1.5 x their memory",
        timeout: minutes(20),
        tests: &[],
    },
    Item {
        name: "restore-sorted-set",
        title: "a sorted set of a million members restored within 1.5 x 128 MiB",
        timeout: minutes(10),
        tests: &[],
    },
    Item {
        name: "sick-node",
        title: "a slow, hung, full or half-connected node: served again within 3 s, no false alarm",
        timeout: minutes(20),
        tests: &[],
    },
    Item {
        name: "overwrite",
        title: "1000 keys overwritten for 10 minutes: disk use flat, within 3 x live data + fixed log",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::disks::overwrite::")],
    },
    Item {
        name: "catch-up",
        title: "a follower catches up by snapshot under load, interrupted three times, at 70 % throughput",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::disks::catch_up::")],
    },
    Item {
        name: "lost-disks",
        title: "the lab scenarios on disks, in the simulator and as real processes",
        timeout: minutes(30),
        tests: &[("kontiki", "acceptance::disks::lost_disks::")],
    },
    Item {
        name: "faults",
        title: "disk fault matrix: no silent data loss, and every error names a remedy",
        timeout: minutes(30),
        tests: &[("kontiki", "acceptance::disks::faults::")],
    },
    Item {
        name: "backup",
        title: "a backup under load, restored twice: all that was acknowledged; a damaged one refused",
        timeout: minutes(30),
        tests: &[("kontiki", "backup::backup_under_load")],
    },
    Item {
        name: "amplification",
        title: "write amplification and per-stage latency agree between metrics and benchmark",
        timeout: minutes(20),
        tests: &[("kontiki", "acceptance::disks::amplification::")],
    },
];

static OPERATION: [Item; 9] = [
    Item {
        name: "descriptors",
        title: "300 groups, few descriptors and 1,100 idle connections at every port: nothing lost",
        timeout: minutes(50),
        tests: &[("kontiki", "descriptors::")],
    },
    Item {
        name: "files",
        title: "each error at each kind of file call: state is discarded only on proven corruption",
        timeout: minutes(50),
        tests: &[("kontiki", "file_errors::")],
    },
    Item {
        name: "pipelines",
        title: "10,000 random pipelines of stock clients get the replies of redis-server",
        timeout: minutes(50),
        tests: &[("kontiki", "pipelines::")],
    },
    Item {
        name: "fuzz",
        title: "200,000 extreme requests: no node exits, no client stalls, no user exceeds its rights",
        timeout: minutes(50),
        tests: &[("kontiki", "fuzz::")],
    },
    Item {
        name: "hosts",
        title: "three hosts with TLS: commands, membership changes, certificate and secret rotation",
        timeout: minutes(50),
        tests: &[("kontiki", "hosts::")],
    },
    Item {
        name: "upgrade",
        title: "a released cluster is upgraded node by node under load without an error",
        timeout: minutes(50),
        tests: &[("kontiki", "upgrade::")],
    },
    Item {
        name: "sentinel",
        title: "stock Sentinel clients resume within 2 s after the master is killed",
        timeout: minutes(15),
        tests: &[("kontiki", "sentinel::stock_clients")],
    },
    Item {
        name: "switch",
        title: "a running queue and a million keys move from Redis: no write takes 2 s",
        timeout: minutes(30),
        tests: &[("kontiki", "follow::guide::")],
    },
    Item {
        name: "soak",
        title: "memory, descriptors and disk use level off during 20 minutes of churn",
        timeout: minutes(30),
        tests: &[("kontiki", "soak::")],
    },
];
