//! Traces and replays of a scenario.
//!
//! A scenario is a plain function of its seed, and creates its own clusters. They find the request
//! to be observed in a thread-local, and leave their results there when they are dropped.
//! Observation changes neither the schedule nor the random numbers of a run.

pub(crate) mod recording;
pub(crate) mod trace;

use std::cell::RefCell;

use kontiki_types::Instant;

use crate::invariants::Violation;
use recording::Recording;

/// The virtual time at which every cluster starts.
pub(crate) const START: Instant = Instant(1_000_000);

thread_local! {
    static CURRENT: RefCell<Observation> = RefCell::default();
}

/// The trace and the recording of a scenario's Raft groups.
#[derive(Default)]
pub struct Observation {
    trace: Option<Vec<String>>,
    recording: Option<Recording>,
}

impl Observation {
    /// Requests a trace, or not.
    #[must_use]
    pub fn with_trace(self, is_enabled: bool) -> Self {
        Self { trace: is_enabled.then(Vec::new), ..self }
    }

    /// Requests a replay, or not.
    #[must_use]
    pub fn with_replay(self, is_enabled: bool) -> Self {
        Self { recording: is_enabled.then(Recording::default), ..self }
    }

    /// Runs `scenario`, and observes the clusters that it creates and drops on this thread.
    pub fn run<T>(&mut self, scenario: impl FnOnce() -> T) -> T {
        CURRENT.set(std::mem::take(self));
        let result = scenario();
        *self = CURRENT.take();
        result
    }

    /// Returns the lines of the trace.
    pub fn trace(&self) -> &[String] {
        self.trace.as_deref().unwrap_or_default()
    }

    /// Returns a self-contained web page that replays the last cluster, or `None` if none was
    /// recorded.
    pub fn into_page(self, name: &str, seed: u64, violation: Option<&Violation>) -> Option<String> {
        let mut recording = self.recording.filter(|it| !it.is_empty())?.into_json(seed, violation);
        recording["scenario"] = name.into();
        Some(kontiki_console::replay_page(&recording))
    }
}

/// Returns a trace for a new cluster, if one is requested.
pub(crate) fn requested_trace() -> Option<Vec<String>> {
    CURRENT.with_borrow(|current| current.trace.is_some().then(Vec::new))
}

/// Returns a recording for a new cluster, if one is requested.
pub(crate) fn requested_recording() -> Option<Recording> {
    CURRENT.with_borrow(|current| current.recording.is_some().then(Recording::default))
}

/// Collects the results of a cluster that is being dropped.
pub(crate) fn submit(trace: Option<Vec<String>>, recording: Option<Recording>) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(lines) = &mut current.trace {
            lines.extend(trace.into_iter().flatten());
        }
        if let Some((kept, recording)) = current.recording.as_mut().zip(recording) {
            *kept = recording;
        }
    });
}
