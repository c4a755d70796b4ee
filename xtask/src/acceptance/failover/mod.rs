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
        limit: minutes(3),
        run: quick_start::run,
    },
    Item {
        name: "power-loss",
        title: "a disk that forgets unsynced bytes, all nodes crashed at 200 moments: nothing lost",
        limit: minutes(20),
        run: power_loss::power_loss,
    },
    Item {
        name: "syncs",
        title: "1,000 SETs: at least 1,000 fdatasync on the leader and on a follower",
        limit: minutes(3),
        run: syncs::run,
    },
    Item {
        name: "without-syncs",
        title: "with the sync taken out, power-loss finds the loss",
        limit: minutes(20),
        run: power_loss::sync_taken_out,
    },
    Item {
        name: "emptied-directory",
        title: "an emptied directory under a known node id does not vote",
        limit: minutes(3),
        run: empty_directory::run,
    },
    Item {
        name: "words",
        title: "the words of a dictionary through redis-cli --pipe at a follower, all read back",
        limit: minutes(5),
        run: dictionary::run,
    },
    Item {
        name: "clients",
        title: "redis-py, ioredis and redis-benchmark work unchanged",
        limit: minutes(10),
        run: stock_clients::run,
    },
    Item {
        name: "leader-killed",
        title: "the leader killed ten times and stopped: no error, no loss, gap below 500 ms",
        limit: minutes(10),
        run: leader_killed::run,
    },
    Item {
        name: "programs",
        title: "stock queues, locks and counters go on while the leader is killed: exact, below 2 s",
        limit: minutes(15),
        run: applications::run,
    },
    Item {
        name: "all-killed",
        title: "all three killed at once under load: every acknowledged write is there",
        limit: minutes(5),
        run: all_killed::run,
    },
    Item {
        name: "minority",
        title: "a minority alone answers neither reads nor writes",
        limit: minutes(5),
        run: minority::run,
    },
    Item {
        name: "speed",
        title: "writes and reads at 5 times etcd's, one-client latency below half of etcd's",
        limit: minutes(30),
        run: side_by_side::run,
    },
    Item {
        name: "collections",
        title: "a million elements: as fast as ten, deleted within 5 ms, moved with waits below 50 ms",
        limit: minutes(30),
        run: collections::run,
    },
    Item {
        name: "raft",
        title: "the Raft core at half the time per entry of the raft crate, few allocations",
        limit: minutes(10),
        run: raft_core::run,
    },
    Item {
        name: "garbage",
        title: "garbage, half-open connections and a client that never reads hurt nobody else",
        limit: minutes(5),
        run: garbage::run,
    },
    Item {
        name: "readme",
        title: "the commands in README and tutorial print what is written below them",
        limit: minutes(5),
        run: |context| process_test::run(context, &["operations::docs::"]),
    },
];
