//! The event loop of a node, without I/O. The server and the simulator both run it.
//!
//! A [`Driver`] owns the node's core and its background tasks: slot migrations, snapshot barriers,
//! Sentinel failover, the bootstrap of groups, state recovery and graceful shutdown. Its *host* adds
//! threads and sockets, or a simulated schedule. One iteration is:
//!
//! 1. [`Driver::set_time`].
//! 2. [`Driver::handle`] for each [`Input`], starting with the apply stage's results.
//! 3. [`Driver::tick`]. Timers fire after the inputs, which may hold the heartbeats of a pause.
//! 4. [`Driver::flush`], and the execution of its [`Output`]. If the apply stage ran inline, the host
//!    handles its results and flushes again.
//!
//! The next iteration is due with the next input, or at [`Driver::next_deadline`].
//!
//! Connections and the apply stage may run on other threads. They share the [`ClientTables`] with the
//! driver, so that a message or an invalidation needs no iteration.
//!
//! This crate is internal, and any release may change its interface.
#![doc(hidden)]

mod barrier_lock;
mod clients;
mod context;
mod driver;
mod failure;
mod input;
pub mod metadata;
mod output;
mod stage_request;
mod startup;
mod tasks;
mod users;
pub mod views;

pub use clients::{ClientAction, ClientTables};
pub use driver::{Driver, DriverSettings, Host};
pub use failure::{answer_to_reply, to_net_failure};
pub use input::{Call, Input};
pub use output::{Completion, Exit, Notice, Output, ScriptBatch, ShutdownPhase};
pub use stage_request::StageRequest;
pub use startup::{RecoveredReplicas, RecoveredStorage, recover};
pub use users::UserCache;
