//! Type-erased wrappers around tokio and threads.
//!
//! `spawn` and `spawn_blocking` instantiate tokio's task machinery for each future or
//! closure type, which is tens of kilobytes of code per call site. These wrappers erase the type
//! first, so that it is compiled once. No caller is on a per-record path.

pub(crate) mod clock;
pub(crate) mod descriptors;

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::thread;

use kontiki_objects::runtime::spawn_on;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

/// A boxed future.
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Spawns a task on the current runtime.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Starts `work` on the blocking pool.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<Box<dyn Any + Send>> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    tokio::task::spawn_blocking(work)
}

/// Runs `work` on the blocking pool and returns its result.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let output = spawn_blocking(work).await?;
    Ok(*output.downcast::<T>().expect("`work` returns a `T`"))
}

/// Runs blocking disk or store I/O on tokio's blocking pool.
pub(crate) async fn blocking_io<T: Send + 'static>(
    run: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    run_blocking(run).await.map_err(io::Error::other)?
}

/// Starts a detached thread.
pub(crate) fn spawn_thread(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    thread::Builder::new().name(name).spawn(work).map(drop)
}
