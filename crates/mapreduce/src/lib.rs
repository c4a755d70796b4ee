//! The MapReduce engine: the user API, task execution, and the coordinator and worker services.
//!
//! - [`api`]: the mapper, combiner, reducer and partitioner traits.
//! - [`driver`]: a job's ownership of its output, and a complete `main` for a program with a custom job.
//! - [`apps`], [`streaming`], [`table`]: built-in jobs, Hadoop Streaming and table queries.
//! - [`job`]: job descriptions, and the registry of a program's custom jobs.
//! - [`input`], [`output`]: input splits and line readers; output destinations.
//! - [`storage`]: scratch directories; input and output in Kontiki stores.
//! - [`task`]: execution of one map or reduce attempt within a memory budget.
//! - [`shuffle`]: checksummed map output files, read locally or remotely.
//! - [`local`]: the runner that executes a job on threads of one process.
//! - [`coordinator`]: the server around the `kontiki-schedule` scheduler, and its journal.
//! - [`worker`]: the process that runs attempts for a coordinator and serves their map output.
//! - [`client`], [`rpc`]: job submission; the gRPC protocol, authentication and TLS.
//!
//! All scheduling decisions are made in `kontiki-schedule`, not in this crate.

pub mod api;
pub mod apps;
pub mod client;
pub mod coordinator;
pub mod driver;
pub mod error;
pub mod input;
mod input_plan;
pub mod job;
pub mod local;
pub mod output;
pub mod rpc;
mod runtime;
pub mod shuffle;
pub mod storage;
pub mod streaming;
pub mod table;
pub mod task;
pub mod text;
pub mod worker;
