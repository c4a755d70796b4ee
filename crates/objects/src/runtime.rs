//! The tokio runtime behind blocking storage calls.
//!
//! tokio instantiates its task machinery for each type of future, which is tens of kilobytes of code
//! per call site. These wrappers erase the type first.

use std::io;
use std::pin::{Pin, pin};
use std::sync::OnceLock;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// Returns the process-wide runtime for calls to object stores and Kontiki stores.
pub fn storage_runtime() -> io::Result<&'static Handle> {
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

/// Spawns a task on `runtime`.
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    runtime.spawn(task)
}

/// Blocks this thread until `future` completes. It must not be one of a runtime's async threads.
pub fn block_on<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    let mut output = None;
    {
        let future = pin!(async { output = Some(future.await) });
        let future: Pin<&mut dyn Future<Output = ()>> = future;
        runtime.block_on(future);
    }
    output.expect("the future has completed")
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
        std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(race))));
    }
}
