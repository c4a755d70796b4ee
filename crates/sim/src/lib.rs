//! Deterministic simulation of Kontiki clusters, on one thread and in virtual time.
//!
//! The production code runs against simulated clients, networks, disks and clocks.
//!
//! - [`raft_cluster`]: bare Raft cores, with the paper's safety properties checked after every step
//!   ([`invariants`]).
//! - [`store_cluster`]: complete nodes with clients, on disks that lose unsynced writes.
//! - [`labs`]: the course suites' scenarios, by name.
//! - [`scenarios`]: targeted fault scenarios and their final checks.
//! - [`mapreduce_cluster`]: a MapReduce coordinator and its workers.
//! - [`swarm`]: swarm testing of complete nodes, with a random mix of faults for each seed.
//! - [`oracle`]: generated concurrent programs, checked against one unsharded state machine.
//! - [`operations`]: generated operator actions on nodes with automatic membership.
//! - [`list_append`]: a transactional workload whose check scales to long runs.
//! - [`history`], [`linearizability`]: client histories, and the linearizability checker for
//!   strings.
//! - [`mod@reference`]: a linearizability checker for all data types, based on a reference model.
//! - [`liveness`]: progress during permanent faults of a minority.
//! - [`observe`]: traces and replays of a scenario.
//! - [`timeline`]: HTML rendering of a non-linearizable history.
//! - [`network`], [`schedule`], [`random`], [`seeds`]: building blocks shared by the clusters.
//!
//! A seed fully determines a run. A run never reads a real clock, starts a thread or iterates over
//! an unordered map.

mod guarantees;
pub mod history;
pub mod injection;
pub mod invariants;
pub mod labs;
pub mod linearizability;
pub mod list_append;
pub mod liveness;
pub mod mapreduce_cluster;
pub mod network;
pub mod observe;
pub mod operations;
pub mod oracle;
pub mod raft_cluster;
pub mod random;
pub mod reference;
pub mod scenarios;
pub mod schedule;
pub mod seeds;
mod serial_order;
mod shadow_log;
pub mod store_cluster;
pub mod swarm;
pub mod timeline;
