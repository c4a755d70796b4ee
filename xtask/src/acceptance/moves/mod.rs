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
        limit: minutes(12),
        run: clients::run,
    },
    Item {
        name: "big-move",
        title: "4,096 slots with 1 GB moved under load: exact, and frozen for less than 50 ms",
        limit: minutes(25),
        run: big_move::run,
    },
    Item {
        name: "kills",
        title: "nodes killed with -9 while slots move in both directions: nothing lost or doubled",
        limit: minutes(20),
        run: kills::run,
    },
    Item {
        name: "back-and-forth",
        title: "slots moved to another group and back, again and again under load: nothing lost",
        limit: minutes(20),
        run: back_and_forth::run,
    },
    Item {
        name: "transactions",
        title: "transfers over all groups while nodes are killed and slots move: exact, below 2 s",
        limit: minutes(20),
        run: transactions::run,
    },
    Item {
        name: "nodes",
        title: "nodes added, drained, removed and restarted under load: no error, gaps below 500 ms",
        limit: minutes(15),
        run: nodes::run,
    },
    Item {
        name: "idle-groups",
        title: "1,000 idle groups on 3 nodes take below 3 % of a core each",
        limit: minutes(5),
        run: many_groups::idle,
    },
    Item {
        name: "busy-groups",
        title: "256 groups under uniform load give 80 % of the throughput of four",
        limit: minutes(5),
        run: many_groups::busy,
    },
    Item {
        name: "speed",
        title: "beside Redis Cluster with WAIT 1 and etcd in one run: writes at least as fast",
        limit: minutes(20),
        run: side_by_side::run,
    },
    Item {
        name: "seeds",
        title: "10,000 seeds of a sharded store pass; planted bugs of the handoff are found",
        limit: minutes(300),
        run: seeds::run,
    },
];
