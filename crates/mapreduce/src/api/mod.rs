//! The user API: mapper, reducer, and optional combiner and partitioner.
//!
//! Keys and values are byte slices that are borrowed for the duration of a call. There is no
//! per-pair allocation, and the generic calls are monomorphized, so the framework adds no overhead
//! to a mapper's loop.
//!
//! Every job can rely on the following:
//! - A reducer receives pairs grouped by key. Within a reduce task, keys arrive in byte order.
//! - Without a combiner, a key's values arrive in input order: by map task, then in emission order.
//! - A combiner may run zero, one or many times per key. It must be associative, and its result
//!   must not depend on how the values are grouped.
//! - A task may run more than once, so side effects of user code may be repeated.

mod accumulator;
pub(crate) mod counters;
mod job;
mod output;
mod pairs;
mod ranking;
mod record;
mod values;

pub use accumulator::Accumulator;
pub use job::{HashPartition, Job, NoCombiner, Partition};
pub use output::Output;
pub use pairs::Pairs;
pub(crate) use ranking::Ranking;
pub use record::{Batch, Record, Records, Source};
pub(crate) use record::{NOT_UTF8, find_non_text};
pub use values::{ValueSource, Values};

use crate::error::{TaskError, UserError};

/// The sink for a mapper's key/value pairs.
///
/// The methods are infallible. An error, such as a full disk, fails the attempt at the end of the
/// current batch, and pairs emitted in the meantime are dropped.
pub trait Emit {
    /// Emits a pair. Its combined size must not exceed a quarter of the task's memory budget.
    fn emit(&mut self, key: &[u8], value: &[u8]);

    /// Emits a pair whose key is the first `length` bytes of `window`.
    ///
    /// This is a fast path for keys that are slices of a longer text: if the window has at least
    /// eight bytes, the key is hashed without branching on its length. `length` must not exceed the
    /// window's length.
    fn emit_within(&mut self, window: &[u8], length: usize, value: &[u8]) {
        self.emit(window.get(..length).unwrap_or(window), value);
    }

    /// Emits a pair whose value the mapper has combined from `pairs` pairs. The job's statistics
    /// count them all.
    fn emit_combined(&mut self, key: &[u8], value: &[u8], _pairs: u64) {
        self.emit(key, value);
    }

    /// Emits each of `pairs`, in order.
    #[doc(hidden)]
    fn emit_all(&mut self, pairs: &Pairs) {
        for (window, length, value) in pairs.chunks().flatten() {
            self.emit_within(window, length, value);
        }
    }

    /// Adds `amount` to a job counter.
    fn count(&mut self, group: &str, name: &str, amount: i64);
}

/// A mapper, which turns records into key/value pairs. One instance serves a whole attempt.
pub trait Mapper: Send {
    /// Returns whether the mapper takes raw lines, which keep a trailing carriage return and a
    /// leading byte-order mark.
    fn keeps_bytes(&self) -> bool {
        false
    }

    /// Returns whether each member of an archive is a source of its own, which is named
    /// `ARCHIVE/MEMBER` and starts at offset 0. By default, an archive is a single text.
    fn separates_members(&self) -> bool {
        false
    }

    /// Returns whether the mapper interprets its input as text. Invalid UTF-8 or a NUL byte then
    /// fails the attempt.
    fn needs_text(&self) -> bool {
        false
    }

    /// Receives the size limit of a record before the first batch, for a mapper that joins lines.
    fn limit_records(&mut self, _bytes_max: usize) {}

    /// Maps one record, which is a line without its newline.
    ///
    /// # Errors
    /// An error fails the attempt and identifies the record. The task is retried up to the job's
    /// limit.
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError>;

    /// Maps a batch of whole lines. The default calls [`Mapper::map`] for each line. Override it if
    /// scanning a long text is faster than going line by line.
    ///
    /// # Errors
    /// Same as [`Mapper::map`], except that the error identifies the batch.
    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        for record in records(self, &batch) {
            self.map(record, out)?;
        }
        Ok(())
    }

    /// Runs after the task's last record.
    ///
    /// # Errors
    /// Same as [`Mapper::map`].
    fn finish<E: Emit>(&mut self, _out: &mut E) -> Result<(), UserError> {
        Ok(())
    }
}

/// Returns the batch's lines, raw or as text, depending on `Mapper::keeps_bytes`.
pub(crate) fn records<'a, M: Mapper + ?Sized>(mapper: &M, batch: &Batch<'a>) -> Records<'a> {
    if mapper.keeps_bytes() { batch.raw_records() } else { batch.records() }
}

/// A combiner, which folds a key's values on the map side to reduce shuffle volume.
pub trait Combiner: Send {
    /// Folds `value` into the accumulator for `key`. The accumulator starts as the key's first
    /// value.
    fn fold(&mut self, key: &[u8], accumulator: &mut Accumulator<'_>, value: &[u8]);
}

/// A reducer, which turns a key and its values into output. One instance processes all keys of an
/// attempt, in byte order.
pub trait Reducer: Send {
    /// Reduces one key. Values that it does not consume are skipped.
    ///
    /// # Errors
    /// Return your own as `Err("message".into())`, and propagate errors from `values` and `out`.
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError>;

    /// Runs after the task's last key.
    ///
    /// # Errors
    /// Same as [`Reducer::reduce`].
    fn finish(&mut self, _out: &mut Output<'_>) -> Result<(), TaskError> {
        Ok(())
    }
}

impl From<UserError> for TaskError {
    fn from(error: UserError) -> TaskError {
        TaskError::user(error.0)
    }
}

impl From<String> for TaskError {
    fn from(message: String) -> TaskError {
        TaskError::user(message)
    }
}

impl From<&str> for TaskError {
    fn from(message: &str) -> TaskError {
        TaskError::user(message)
    }
}
