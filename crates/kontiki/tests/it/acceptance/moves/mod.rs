//! Slot migration, membership changes and multi-Raft scaling.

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
pub(super) mod shards;
mod transactions;

use super::metrics;
