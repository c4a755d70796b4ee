//! Integration tests of the Raft core, through its public API.

mod background;
mod cluster;
mod disk;
mod invariants;
mod show;

mod cache;
mod changes;
mod durability;
mod elections;
mod examples;
mod fuzz;
mod liveness;
mod quiesce;
mod random;
mod reads;
mod replication;
mod restarts;
mod slow_disks;
mod snapshots;
mod traces;
mod transfers;
mod wire;
