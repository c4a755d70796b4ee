//! Comparative benchmarks and a protocol robustness test.
//!
//! - [`kv`]: a load generator for Kontiki, Redis, Redis Cluster and etcd.
//! - [`mod@raft`]: an in-memory microbenchmark of three Raft cores on one thread.
//! - [`allocations`]: an allocator that counts heap allocations.
//! - [`garbage`]: checks that a node keeps serving despite malformed input, half-open connections
//!   and clients that never read.

pub mod allocations;
pub mod garbage;
pub mod kv;
mod processes;
pub mod raft;
mod random;
#[doc(hidden)]
pub mod storage;

#[cfg(test)]
mod testing;
