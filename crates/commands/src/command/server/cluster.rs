//! Table entries of the Redis Cluster commands. Subcommands that reconfigure a cluster are not
//! listed; their error reply names the equivalent Kontiki command.

use crate::command::framework::entry::{Category, Entry, Flag, Group};

pub(crate) const COMMANDS: &[&Entry] = &[&ASKING, &CLUSTER, &READONLY, &READWRITE];

const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];

const ASKING: Entry = Entry::new("asking", 1, Group::Cluster, "3.0.0")
    .flags(&[Flag::Fast])
    .categories(&[Category::Connection])
    .doc("O(1)", "Makes this node serve the next command without redirection.");

const CLUSTER: Entry = Entry::new("cluster", -2, Group::Cluster, "3.0.0")
    .doc("by subcommand", "Reports the cluster's topology and slot map.")
    .subcommands(&[
        Entry::new("cluster|countkeysinslot", 3, Group::Cluster, "3.0.0")
            .flags(&[Flag::Stale])
            .syntax("slot#")
            .doc("O(1)", "Counts the keys in a slot. Works on any node."),
        Entry::new("cluster|getkeysinslot", 4, Group::Cluster, "3.0.0")
            .flags(&[Flag::Stale])
            .tips(NONDETERMINISTIC)
            .syntax("slot# count")
            .doc("O(N) in the number of keys asked for", "Returns keys in a slot."),
        Entry::new("cluster|help", 2, Group::Cluster, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of CLUSTER."),
        Entry::new("cluster|info", 2, Group::Cluster, "3.0.0")
            .flags(&[Flag::Stale])
            .tips(NONDETERMINISTIC)
            .doc("O(N) in the number of groups", "Returns the cluster's state."),
        Entry::new("cluster|keyslot", 3, Group::Cluster, "3.0.0")
            .flags(&[Flag::Stale])
            .syntax("key-name")
            .doc("O(N) in the length of the key", "Returns a key's hash slot."),
        Entry::new("cluster|links", 2, Group::Cluster, "7.0.0")
            .flags(&[Flag::Stale])
            .tips(NONDETERMINISTIC)
            .doc("O(N) in the number of nodes", "Lists the links to responsive nodes."),
        Entry::new("cluster|myid", 2, Group::Cluster, "3.0.0")
            .flags(&[Flag::Stale])
            .doc("O(1)", "Returns this node's id, as shown in CLUSTER NODES."),
        Entry::new("cluster|myshardid", 2, Group::Cluster, "7.2.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .tips(NONDETERMINISTIC)
            .doc("O(1)", "Returns the same id as CLUSTER MYID."),
        Entry::new("cluster|nodes", 2, Group::Cluster, "3.0.0")
            .flags(&[Flag::Stale])
            .tips(NONDETERMINISTIC)
            .doc("O(N) in the number of nodes", "Lists the nodes and the slots that they lead."),
        Entry::new("cluster|replicas", 3, Group::Cluster, "5.0.0")
            .flags(&[Flag::Admin, Flag::Stale])
            .tips(NONDETERMINISTIC)
            .syntax("node-id")
            .doc(
                "O(N) in the number of nodes",
                "Lists the nodes that replicate the groups that a node leads.",
            ),
        Entry::new("cluster|shards", 2, Group::Cluster, "7.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .tips(NONDETERMINISTIC)
            .doc(
                "O(N) in the number of nodes",
                "Lists the groups, as shards, with their slots and nodes.",
            ),
        Entry::new("cluster|slaves", 3, Group::Cluster, "3.0.0")
            .flags(&[Flag::Admin, Flag::Stale])
            .tips(NONDETERMINISTIC)
            .syntax("node-id")
            .doc("O(N) in the number of nodes", "Alias of CLUSTER REPLICAS."),
        Entry::new("cluster|slots", 2, Group::Cluster, "3.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .tips(NONDETERMINISTIC)
            .doc("O(N) in the number of nodes", "Lists slot ranges with their nodes."),
    ]);

const READONLY: Entry = Entry::new("readonly", 1, Group::Cluster, "3.0.0")
    .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
    .categories(&[Category::Connection])
    .doc("O(1)", "Enables follower reads on this connection. They are still linearizable.")
    .differs("Follower reads stay linearizable.");

const READWRITE: Entry = Entry::new("readwrite", 1, Group::Cluster, "3.0.0")
    .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
    .categories(&[Category::Connection])
    .doc("O(1)", "Disables follower reads on this connection.");
