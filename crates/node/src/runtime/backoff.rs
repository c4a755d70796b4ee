//! Startup retries for resources that another process still holds.

use std::time::{Duration, Instant};

use tracing::info;

/// The time to wait for a resource. A killed process keeps its files and sockets until its memory
/// is freed, which can take over a second on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Retries `attempt` while it fails because `resource` is in use, until the timeout.
pub(crate) async fn retry_while_in_use<T, E>(
    resource: &str,
    is_in_use: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let start = Instant::now();
    let mut is_logged = false;
    loop {
        match attempt() {
            Err(error) if is_in_use(&error) && start.elapsed() < TIMEOUT => {
                if !std::mem::replace(&mut is_logged, true) {
                    info!("{resource} is in use; waiting for the other process to exit");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn retries_only_while_in_use() {
        let mut attempts = 0;
        let succeeded = retry_while_in_use(
            "the resource",
            |in_use: &bool| *in_use,
            || {
                attempts += 1;
                if attempts < 3 { Err(true) } else { Ok(attempts) }
            },
        );
        assert_eq!(succeeded.await, Ok(3));
        let mut attempts = 0;
        let failed = retry_while_in_use(
            "the resource",
            |in_use: &bool| *in_use,
            || {
                attempts += 1;
                Err::<(), _>(false)
            },
        );
        assert_eq!((failed.await, attempts), (Err(false), 1));
    }
}
