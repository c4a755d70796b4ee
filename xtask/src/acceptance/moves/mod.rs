//! The `moves` suite: slot migration, membership changes and multi-Raft scaling.

mod back_and_forth;
mod big_move;
mod clients;
mod cluster_client;
mod kills;
mod latency;
mod load_generators;
mod many_groups;
mod mixed;
mod nodes;
mod seeds;
pub(super) mod shards;
mod side_by_side;
mod transactions;

use super::{Item, metrics, minutes};

pub static ITEMS: [Item; 10] = [
    Item {
        name: "clients",
        title: "clients of Redis Cluster work unchanged before, during and after a rebalance",
        timeout: minutes(12),
        run: clients::run,
    },
    Item {
        name: "big-move",
        title: "4,096 slots with 1 GB moved under load: exact, with cutovers below 50 ms",
        timeout: minutes(25),
        run: big_move::run,
    },
    Item {
        name: "kills",
        title: "nodes killed with -9 while slots move in both directions: no lost or duplicated writes",
        timeout: minutes(20),
        run: kills::run,
    },
    Item {
        name: "back-and-forth",
        title: "slots migrated back and forth under load: nothing lost",
        timeout: minutes(20),
        run: back_and_forth::run,
    },
    Item {
        name: "transactions",
        title: "transfers over all groups while nodes are killed and slots move: exact, below 2 s",
        timeout: minutes(20),
        run: transactions::run,
    },
    Item {
        name: "nodes",
        title: "nodes added, drained, removed and restarted under load: no error, gaps below 500 ms",
        timeout: minutes(15),
        run: nodes::run,
    },
    Item {
        name: "idle-groups",
        title: "1,000 idle groups on 3 nodes take below 3 % of a core each",
        timeout: minutes(5),
        run: many_groups::idle,
    },
    Item {
        name: "busy-groups",
        title: "256 groups under uniform load give 80 % of the throughput of four",
        timeout: minutes(5),
        run: many_groups::busy,
    },
    Item {
        name: "speed",
        title: "versus Redis Cluster with WAIT 1 and etcd in one run: writes at least as fast",
        timeout: minutes(20),
        run: side_by_side::run,
    },
    Item {
        name: "seeds",
        title: "10,000 seeds of a sharded store pass; injected migration bugs are detected",
        timeout: minutes(300),
        run: seeds::run,
    },
];
