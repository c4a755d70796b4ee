//! Type-erased spawning of tasks and threads.
//!
//! tokio and `std` compile several kilobytes of code for each type of future or closure that they
//! spawn. Boxing leaves one type, for one more allocation.

use std::pin::Pin;
use std::{io, thread};

use tokio::task::JoinHandle;

/// Spawns a task on the current runtime.
pub(crate) fn spawn_task(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    tokio::spawn(task)
}

/// Starts a detached thread.
pub(crate) fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}
