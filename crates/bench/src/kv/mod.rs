//! A load generator for key/value stores.
//!
//! Each client sends `pipeline` operations, waits for all replies, and repeats. The same loop
//! drives every target, so results are comparable: Kontiki, Redis and Redis Cluster over RESP, and
//! etcd over gRPC (with its default linearizable reads).
//!
//! All clients run on one thread, because the servers share the machine. The generator's own CPU
//! time is reported. Latency runs from sending a batch to parsing each reply. In this closed loop,
//! stalls show up in the throughput. With [`run_kv_at_rate`], batches follow a schedule, and the
//! time that a batch waits for a free client counts as latency.
//!
//! Not supported: non-uniform key distributions, TLS.

mod cluster;
mod etcd;
mod metrics;
mod options;
mod recorder;
mod report;
mod resp;
mod run;
mod workload;

pub use options::{KvOptions, Target};
pub use report::{KvReport, OperationReport, StageReport};
pub use run::{KvError, run_kv, run_kv_at_rate};

#[cfg(test)]
mod tests;
