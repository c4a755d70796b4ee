//! State shared by all clients of a run: the current phase and the statistics.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::workload::{Kind, Operation, Workload};

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Every key is written once, in order.
    Fill,
    /// Unmeasured load.
    WarmUp,
    /// Measured load.
    Measure,
    /// Clients drain their in-flight operations.
    Stop,
}

/// Latencies are clamped to this value.
const LATENCY_MAX: Duration = Duration::from_secs(600);

/// Statistics for one operation type.
pub(crate) struct Counts {
    pub latency: Histogram<u64>,
}

impl Counts {
    fn new() -> Self {
        // The arguments are constants within the histogram's documented range.
        let latency = Histogram::new_with_max(LATENCY_MAX.as_nanos() as u64, 3);
        Self { latency: latency.expect("three digits up to ten minutes are allowed") }
    }
}

pub(crate) struct Recorder {
    phase: Cell<Phase>,
    /// The next key to fill.
    filled: Cell<u64>,
    keys: u64,
    ops: Cell<u64>,
    ops_max: u64,
    reads: RefCell<Counts>,
    writes: RefCell<Counts>,
    errors: Cell<u64>,
    first_error: RefCell<Option<String>>,
    last_success: Cell<Instant>,
    longest_gap: Cell<Duration>,
    /// The interval between batches, if the offered load is fixed.
    interval: Option<Duration>,
    /// The scheduled time of the next batch.
    next_batch: Cell<Instant>,
}

impl Recorder {
    pub(crate) fn new(keys: u64, ops_max: Option<u64>, interval: Option<Duration>) -> Rc<Self> {
        Rc::new(Self {
            phase: Cell::new(Phase::WarmUp),
            filled: Cell::new(0),
            keys,
            ops: Cell::new(0),
            ops_max: ops_max.unwrap_or(u64::MAX),
            reads: RefCell::new(Counts::new()),
            writes: RefCell::new(Counts::new()),
            errors: Cell::new(0),
            first_error: RefCell::new(None),
            last_success: Cell::new(Instant::now()),
            longest_gap: Cell::new(Duration::ZERO),
            interval,
            next_batch: Cell::new(Instant::now()),
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase.get()
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.last_success.set(Instant::now());
        if phase == Phase::WarmUp {
            self.next_batch.set(Instant::now());
        }
    }

    /// Waits until a client's next batch is due, and returns the time from which its latency counts.
    /// A batch that is late because all clients were busy counts from its scheduled time, which
    /// avoids coordinated omission.
    pub(crate) async fn begin_batch(&self) -> Instant {
        if let Some(interval) = self.interval.filter(|_| self.phase() != Phase::Fill) {
            let due = self.next_batch.replace(self.next_batch.get() + interval);
            if due <= Instant::now() {
                return due;
            }
            tokio::time::sleep_until(due.into()).await;
        }
        Instant::now()
    }

    /// Returns a client's next operation, or `None` if the client should stop.
    pub(crate) fn next(&self, workload: &mut Workload) -> Option<Operation> {
        match self.phase.get() {
            Phase::Stop => None,
            Phase::WarmUp | Phase::Measure => Some(workload.next()),
            Phase::Fill => {
                let key = self.filled.get();
                self.filled.set(key + 1);
                (key < self.keys).then_some(Operation { kind: Kind::Write, key })
            }
        }
    }

    /// Records a successful reply to an operation sent at `sent`.
    pub(crate) fn success(&self, kind: Kind, sent: Instant) {
        if self.phase.get() != Phase::Measure {
            return;
        }
        let now = Instant::now();
        let gap = now - self.last_success.replace(now);
        self.longest_gap.set(self.longest_gap.get().max(gap));
        let counts = match kind {
            Kind::Read => &self.reads,
            Kind::Write => &self.writes,
        };
        counts.borrow_mut().latency.saturating_record((now - sent).as_nanos() as u64);
        self.ops.set(self.ops.get() + 1);
        if self.ops.get() >= self.ops_max {
            self.phase.set(Phase::Stop);
        }
    }

    /// Records an error reply or a connection failure.
    pub(crate) fn error(&self, text: impl FnOnce() -> String) {
        self.errors.set(self.errors.get() + 1);
        self.first_error.borrow_mut().get_or_insert_with(text);
    }

    pub(crate) fn last_success(&self) -> Instant {
        self.last_success.get()
    }

    pub(crate) fn ops(&self) -> u64 {
        self.ops.get()
    }

    pub(crate) fn errors(&self) -> u64 {
        self.errors.get()
    }

    pub(crate) fn first_error(&self) -> Option<String> {
        self.first_error.borrow().clone()
    }

    /// Returns the longest measured interval without a success, including the final one up to
    /// `end`.
    pub(crate) fn longest_gap(&self, end: Instant) -> Duration {
        self.longest_gap.get().max(end.saturating_duration_since(self.last_success.get()))
    }

    /// Calls `read` with the read and write statistics.
    pub(crate) fn counts<T>(&self, read: impl FnOnce(&Counts, &Counts) -> T) -> T {
        read(&self.reads.borrow(), &self.writes.borrow())
    }
}
