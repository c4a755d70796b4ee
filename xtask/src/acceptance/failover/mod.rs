//! The `failover` suite: node crashes, power loss and stock Redis clients on a three-node cluster.

mod all_killed;
mod applications;
mod collections;
mod dictionary;
mod empty_directory;
mod garbage;
mod leader_killed;
mod minority;
mod power_loss;
mod quick_start;
mod raft_core;
mod side_by_side;
pub(super) mod stock_clients;
mod syncs;

use super::runners::process_test;
use super::{Item, minutes};

pub static ITEMS: [Item; 16] = [
    Item {
        name: "up",
        title: "up is ready within 5 s, serves on all nodes, and has its data again after Ctrl-C",
        timeout: minutes(3),
        run: quick_start::run,
    },
    Item {
        name: "power-loss",
        title: "power loss on all nodes at 200 points, dropping unsynced bytes: no data loss",
        timeout: minutes(20),
        run: power_loss::power_loss,
    },
    Item {
        name: "syncs",
        title: "1,000 SETs: at least 1,000 fdatasync on the leader and on a follower",
        timeout: minutes(3),
        run: syncs::run,
    },
    Item {
        name: "without-syncs",
        title: "without fdatasync, the power-loss test detects data loss",
        timeout: minutes(20),
        run: power_loss::without_sync,
    },
    Item {
        name: "emptied-directory",
        title: "an emptied directory under a known node id does not vote",
        timeout: minutes(3),
        run: empty_directory::run,
    },
    Item {
        name: "words",
        title: "the words of a dictionary through redis-cli --pipe at a follower, all read back",
        timeout: minutes(5),
        run: dictionary::run,
    },
    Item {
        name: "clients",
        title: "redis-py, ioredis and redis-benchmark work unchanged",
        timeout: minutes(10),
        run: stock_clients::run,
    },
    Item {
        name: "leader-killed",
        title: "the leader killed ten times and stopped: no error, no loss, gap below 500 ms",
        timeout: minutes(10),
        run: leader_killed::run,
    },
    Item {
        name: "programs",
        title: "stock queues, locks and counters survive a killed leader: exact, below 2 s",
        timeout: minutes(15),
        run: applications::run,
    },
    Item {
        name: "all-killed",
        title: "all three killed at once under load: every acknowledged write is there",
        timeout: minutes(5),
        run: all_killed::run,
    },
    Item {
        name: "minority",
        title: "a minority partition rejects reads and writes",
        timeout: minutes(5),
        run: minority::run,
    },
    Item {
        name: "speed",
        title: "writes and reads at 5 times etcd's, one-client latency below half of etcd's",
        timeout: minutes(30),
        run: side_by_side::run,
    },
    Item {
        name: "collections",
        title: "a million elements: as fast as ten, deleted within 5 ms, moved with waits below 50 ms",
        timeout: minutes(30),
        run: collections::run,
    },
    Item {
        name: "raft",
        title: "the Raft core at half the time per entry of the raft crate, few allocations",
        timeout: minutes(10),
        run: raft_core::run,
    },
    Item {
        name: "garbage",
        title: "garbage, half-open connections and a client that never reads do not affect other clients",
        timeout: minutes(5),
        run: garbage::run,
    },
    Item {
        name: "readme",
        title: "the commands in README and tutorial print their documented output",
        timeout: minutes(5),
        run: |context| process_test::run(context, &["operations::docs::"]),
    },
];
