//! A job of two functions that take whole records and return any error.

use std::error::Error;

use crate::api::{Emit, HashPartition, Job, Mapper, NoCombiner, Output, Record, Reducer, Values};
use crate::error::{TaskError, UserError};

/// The result of a map or reduce function. `?` converts any error, and `.into()` a message.
pub type JobResult<T = ()> = Result<T, Box<dyn Error>>;

/// The longest prefix of a key that an error message shows. Keys can be megabytes long.
const SHOWN_KEY_BYTES_MAX: usize = 100;

#[derive(Clone, Copy)]
pub(super) struct RecordFunctions {
    pub(super) map: fn(Record<'_>, &mut dyn Emit) -> JobResult,
    pub(super) reduce: fn(&[u8], &mut Values<'_>, &mut Output<'_>) -> JobResult,
}

impl Mapper for RecordFunctions {
    fn separates_members(&self) -> bool {
        true
    }

    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        (self.map)(record, out).map_err(|error| UserError(error_chain(&*error)))
    }
}

impl Reducer for RecordFunctions {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        (self.reduce)(key, values, out).map_err(|error| reduce_error(key, error))
    }
}

impl Job for RecordFunctions {
    type Mapper = Self;
    type Combiner = NoCombiner;
    type Reducer = Self;
    type Partition = HashPartition;

    fn mapper(&self) -> Self {
        *self
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> Self {
        *self
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}

/// Converts the error of a reduce function. The engine's own errors keep their kind, which decides
/// whether map output is recomputed, and whether the failure counts against the task.
fn reduce_error(key: &[u8], error: Box<dyn Error>) -> TaskError {
    match error.downcast::<TaskError>() {
        Ok(error) => *error,
        Err(error) => {
            let shown = String::from_utf8_lossy(key.get(..SHOWN_KEY_BYTES_MAX).unwrap_or(key));
            let ellipsis = if key.len() > SHOWN_KEY_BYTES_MAX { "..." } else { "" };
            TaskError::user(format!("key {shown:?}{ellipsis}: {}", error_chain(&*error)))
        }
    }
}

/// Formats an error with its chain of sources.
pub(super) fn error_chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_error_names_key() {
        let message = |key: &[u8]| reduce_error(key, "overdrawn".into()).to_string();
        assert_eq!(message(b"a\tb"), r#"user code failed: key "a\tb": overdrawn"#);
        assert!(message(&[b'x'; 5000]).len() < 2 * SHOWN_KEY_BYTES_MAX);
    }

    #[test]
    fn engine_error_keeps_its_kind() {
        assert!(matches!(reduce_error(b"k", TaskError::Cancelled.into()), TaskError::Cancelled));
    }
}
