//! Bisection search for a record on which user code fails.
//!
//! A failed attempt may report the records that it was processing, called the *suspects*, by their
//! numbers in the task's input. A *probe* is an attempt that runs user code on some of the suspects
//! and discards the output. Probes halve the suspects until one remains, which is then probed
//! alone. If that probe fails, the record is *bad*. With
//! [`skip_bad_records`](crate::JobSpec::skip_bad_records), later attempts skip it. Otherwise the
//! job fails and reports it. If the probe passes, the failures had another cause, and the whole
//! task is retried.
//!
//! For deterministic failures, n suspects take at most `log2(n) + 2` probes per bad record.
//!
//! User code may also fail on any input, for example because of a typo in the command or a missing
//! library. Bisection would then blame every record in turn, so a task's first search starts with
//! control probes: first no records, then the last suspect alone, then the first suspect alone. If
//! all three fail, no record is to blame, and the job fails.

use std::ops::Range;

/// The number of task failures after which probing starts, if bad records may be skipped.
pub(crate) const FAILURES_BEFORE_PROBING: u16 = 2;
/// The maximum number of bad records per task. One more fails the job.
pub const SKIPPED_MAX: usize = 100;

/// A search in progress. Invariant: `suspects` is not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bisect {
    suspects: Range<u64>,
    control: Control,
}

/// The next control probe. Control probes run before any record is blamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Control {
    NoRecord,
    Last,
    First,
    Passed,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The search continues with [`Bisect::next`].
    Continue,
    /// This record makes user code fail.
    Bad(u64),
    /// No bad record was found.
    NoBadRecord,
    /// User code fails on any input.
    AlwaysFails,
}

impl Bisect {
    /// Starts a search among `suspects`. Returns `None` if the range is empty.
    pub(crate) fn new(suspects: Range<u64>) -> Option<Self> {
        (!suspects.is_empty()).then_some(Self { suspects, control: Control::Passed })
    }

    /// Adds control probes. Used for a task's first search, when the failure may not depend on the
    /// input at all.
    pub(crate) fn with_control(self) -> Self {
        let is_single = self.suspects.end - self.suspects.start == 1;
        let control = if is_single { Control::Passed } else { Control::NoRecord };
        Self { control, ..self }
    }

    /// Returns the records to probe next.
    pub(crate) fn next(&self) -> Range<u64> {
        let Range { start, end } = self.suspects;
        let half = (end - start).div_ceil(2);
        match self.control {
            Control::NoRecord => start..start,
            Control::Last => end - 1..end,
            Control::First => start..start + 1,
            Control::Passed => start..start + half,
        }
    }

    /// Records the result of the probe from [`Bisect::next`].
    pub(crate) fn record_result(&mut self, failed: bool) -> Step {
        let probe = self.next();
        if self.control != Control::Passed {
            self.control = match (self.control, failed) {
                (Control::NoRecord, true) => Control::Last,
                (Control::Last, true) => Control::First,
                (_, true) => return Step::AlwaysFails,
                (_, false) => Control::Passed,
            };
            return Step::Continue;
        }
        match (failed, probe == self.suspects) {
            (true, true) => return Step::Bad(probe.start),
            (false, true) => return Step::NoBadRecord,
            (true, false) => self.suspects = probe,
            (false, false) => self.suspects.start = probe.end,
        }
        Step::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn search(suspects: Range<u64>, fails: impl Fn(u64) -> bool) -> (Step, u32) {
        let mut bisect = Bisect::new(suspects).expect("there are suspects");
        for probes in 1.. {
            let failed = bisect.next().any(&fails);
            match bisect.record_result(failed) {
                Step::Continue => {}
                step => return (step, probes),
            }
        }
        unreachable!("the search ends")
    }

    proptest! {
        #[test]
        fn finds_first_bad_record(
            start in 0..1000_u64, length in 1..5000_u64, bad in proptest::collection::btree_set(0..6000_u64, 0..4),
        ) {
            let suspects = start..start + length;
            let first = suspects.clone().find(|record| bad.contains(record));
            let (step, probes) = search(suspects, |record| bad.contains(&record));
            prop_assert_eq!(step, first.map_or(Step::NoBadRecord, Step::Bad));
            prop_assert!(probes <= length.ilog2() + 2, "{} probes for {}", probes, length);
        }
    }

    #[test]
    fn control_probes_detect_unconditional_failure() {
        let search = |fails: &dyn Fn(&Range<u64>) -> bool| {
            let mut bisect = Bisect::new(0..1_000_000).expect("suspects").with_control();
            for probes in 1.. {
                match bisect.record_result(fails(&bisect.next())) {
                    Step::Continue => {}
                    step => return (step, probes),
                }
            }
            unreachable!("the search ends")
        };
        assert_eq!(search(&|_| true), (Step::AlwaysFails, 3));
        // User code that fails on empty input, and on one specific record.
        for bad in [0, 7, 999_999] {
            let (step, probes) = search(&|records| records.is_empty() || records.contains(&bad));
            assert_eq!(step, Step::Bad(bad));
            assert!(probes <= 20 + 2 + 3, "{probes}");
        }
    }

    #[test]
    fn single_suspect_is_probed_alone() {
        assert_eq!(search(7..8, |_| true), (Step::Bad(7), 1));
        assert_eq!(search(7..8, |_| false), (Step::NoBadRecord, 1));
        assert_eq!(Bisect::new(7..7), None);
    }

    #[test]
    fn last_suspect_is_probed_before_blame() {
        let mut bisect = Bisect::new(0..2).expect("two");
        assert_eq!(bisect.record_result(false), Step::Continue);
        assert_eq!(bisect.next(), 1..2);
        assert_eq!(bisect.record_result(false), Step::NoBadRecord);
    }
}
