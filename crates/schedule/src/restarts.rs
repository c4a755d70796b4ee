//! A job's record of reduce phase restarts, which follow a change in a map's output.

use crate::counters::BUILT_IN;
use crate::{AttemptId, Counters};

const VALID_FROM: &str = "reduces_valid_from";
const COUNT: &str = "reduce_restarts";
const HAS_GRANTED: &str = "reduce_granted";

/// The restarts so far. The journal holds them as the counters of a [`Record::Counted`](crate::Record).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Restarts {
    /// The first attempt that started after the latest change. Earlier reduce attempts are *stale*.
    pub(crate) valid_from: AttemptId,
    /// The number of restarts that have discarded work.
    pub(crate) count: u8,
    /// Whether any attempt has been allowed to write job output.
    pub(crate) has_granted: bool,
}

impl Restarts {
    /// Returns whether a map's output has ever changed.
    pub(crate) fn is_nondeterministic(self) -> bool {
        self.valid_from != AttemptId::default()
    }

    pub(crate) fn to_counters(self) -> Counters {
        let mut counters = Counters::new();
        counters.add(BUILT_IN, VALID_FROM, self.valid_from.0.cast_signed());
        counters.add(BUILT_IN, COUNT, self.count.into());
        counters.add(BUILT_IN, HAS_GRANTED, self.has_granted.into());
        counters
    }

    /// Decodes the counters of a record. Returns `None` if they are a job's ordinary ones.
    pub(crate) fn of(counters: &Counters) -> Option<Self> {
        let restarts = Self {
            valid_from: AttemptId(counters.get(BUILT_IN, VALID_FROM).cast_unsigned()),
            count: counters.get(BUILT_IN, COUNT).try_into().ok()?,
            has_granted: counters.get(BUILT_IN, HAS_GRANTED) != 0,
        };
        (restarts.to_counters() == *counters).then_some(restarts)
    }
}
