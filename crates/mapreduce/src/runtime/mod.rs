//! Type-erased wrappers around tokio and threads, and the shared runtime for storage calls.
//!
//! `spawn`, `spawn_blocking` and `block_on` instantiate tokio's task machinery for each future or
//! closure type, which is tens of kilobytes of code per call site. These wrappers erase the type
//! first, so that it is compiled once. No caller is on a per-record path.

pub(crate) mod clock;
pub(crate) mod descriptors;
pub(crate) mod parallel;

use std::any::Any;
use std::io;
use std::pin::{Pin, pin};
use std::sync::OnceLock;
use std::thread;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinError, JoinHandle};

/// A boxed future.
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Returns the process-wide runtime for calls to object stores and Kontiki stores.
pub(crate) fn storage_runtime() -> io::Result<&'static Handle> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime.handle());
    }
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    if let Err(surplus) = RUNTIME.set(runtime) {
        // Another thread was faster. Dropping a runtime would panic in an async task.
        surplus.shutdown_background();
    }
    storage_runtime()
}

/// Spawns a task on the current runtime.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Spawns a task on `runtime`.
pub(crate) fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let task: BoxFuture<()> = Box::pin(task);
    runtime.spawn(task)
}

/// Blocks this thread until `future` completes. It must not be one of a runtime's async threads.
pub(crate) fn block_on<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    let mut output = None;
    {
        let future = pin!(async { output = Some(future.await) });
        let future: Pin<&mut dyn Future<Output = ()>> = future;
        runtime.block_on(future);
    }
    output.expect("the future has completed")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn async_tasks_may_race_to_create_the_storage_runtime() {
        let barrier = std::sync::Barrier::new(8);
        let race = || {
            Builder::new_current_thread().build().unwrap().block_on(async {
                barrier.wait();
                storage_runtime().unwrap();
            })
        };
        thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(race))));
    }
}
