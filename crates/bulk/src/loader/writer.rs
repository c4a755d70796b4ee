//! The loader's write policy, its counts and its retry loop.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kontiki_client::{AnyRow, Client, Error};
use kontiki_commands::command::MAX_VALUE_BYTES;
use kontiki_terminal::client_error;

/// Longer strings are written in two parts, because one of [`MAX_VALUE_BYTES`] does not fit in a log
/// entry by default.
pub(super) const STRING_BYTES: usize = MAX_VALUE_BYTES / 2;
/// Total time for which a request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) const MAXMEMORY_HINT: &str =
    "hint: raise the store's `maxmemory`; the same data can count for more than in Redis";

/// A client, with the policy for keys that exist.
#[derive(Clone)]
pub(super) struct StoreWriter {
    pub(super) client: Client,
    /// Whether to overwrite keys that exist. Otherwise they are kept.
    pub(super) replaces: bool,
}

/// A row of a value that takes several writes.
pub(super) struct ValuePart {
    pub(super) row: AnyRow,
    pub(super) is_last: bool,
}

/// The numbers of keys by the outcome of their writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadCounts {
    pub(crate) written: u64,
    /// The keys that existed, and were not to be replaced.
    pub(crate) kept: u64,
}

impl LoadCounts {
    pub(super) const WRITTEN: Self = Self { written: 1, kept: 0 };
    pub(super) const KEPT: Self = Self { written: 0, kept: 1 };

    pub(super) fn add(&mut self, other: Self) {
        self.written += other.written;
        self.kept += other.kept;
    }
}

/// Returns whether a row is a string that is written in two parts.
pub(super) fn is_split_string(AnyRow { row, kind }: &AnyRow) -> bool {
    *kind == 0 && (STRING_BYTES + 1..=MAX_VALUE_BYTES).contains(&row.value.len())
}

/// Repeats an idempotent write until it is acknowledged or times out. Also returns whether an
/// earlier attempt may have taken effect.
pub(super) async fn retry<T, F: Future<Output = Result<T, Error>>>(
    attempt: impl Fn() -> F,
) -> Result<(T, bool)> {
    let (start, mut is_repeated) = (Instant::now(), false);
    loop {
        match attempt().await {
            Ok(result) => return Ok((result, is_repeated)),
            // The client has already waited for evictions.
            Err(error @ Error::MayRetry { .. }) if error.to_string().contains("'maxmemory'") => {
                bail!("the store has reached its `maxmemory`\n{MAXMEMORY_HINT}")
            }
            Err(error @ (Error::MayRetry { .. } | Error::Unknown { .. }))
                if start.elapsed() < RETRY_TIMEOUT =>
            {
                is_repeated |= matches!(error, Error::Unknown { .. });
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(error) => return Err(client_error(error)),
        }
    }
}
