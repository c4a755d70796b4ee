//! A recording of Raft replicas and their elections, which the console's Raft view replays.

use std::time::Duration;

use kontiki_console::raft;
use kontiki_raft::ElectionEvent;
use kontiki_types::{GroupId, Instant, NodeId};
use serde_json::{Value, json};

use super::START;
use crate::invariants::Violation;

/// The initial virtual time between two frames.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

/// The number of frames at which every other one is dropped, and the interval doubles. It keeps the
/// page of a long scenario small enough to open.
const FRAMES_MAX: usize = 2000;

#[derive(Default)]
pub(crate) struct Recording {
    next_frame_at: Instant,
    doublings: u32,
    frames: Vec<Value>,
    events: Vec<Value>,
}

impl Recording {
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(crate) fn is_frame_due(&self, now: Instant) -> bool {
        self.next_frame_at <= now
    }

    pub(crate) fn add_frame(&mut self, now: Instant, mut frame: Value) {
        if self.frames.len() == FRAMES_MAX {
            self.frames = self.frames.drain(..).step_by(2).collect();
            self.doublings += 1;
        }
        frame["time"] = (now.since(START).as_micros() as f64 / 1e3).into();
        self.frames.push(frame);
        self.next_frame_at = now + FRAME_INTERVAL * (1 << self.doublings);
    }

    pub(crate) fn add_event(
        &mut self,
        now: Instant,
        node: NodeId,
        group: GroupId,
        event: &ElectionEvent,
    ) {
        let mut event = raft::election_event(node, now.since(START), event);
        event["group"] = group.0.into();
        self.events.push(event);
    }

    /// Returns the console's `Recording`. A narrated run keeps only its frames with a caption.
    pub(crate) fn into_json(mut self, seed: u64, violation: Option<&Violation>) -> Value {
        let has_caption = |frame: &Value| frame["caption"].is_string();
        if self.frames.iter().any(has_caption) {
            self.frames.retain(has_caption);
        }
        let violation = violation.map(ToString::to_string);
        let mut json = json!({ "seed": seed.to_string(), "violation": violation, "faults": [] });
        (json["frames"], json["events"]) = (self.frames.into(), self.events.into());
        json
    }
}

/// Returns the directed links between `nodes` that drop all messages.
pub(crate) fn cuts(nodes: &[NodeId], passes: impl Fn(NodeId, NodeId) -> bool) -> Vec<[u64; 2]> {
    let links = nodes.iter().flat_map(|&from| nodes.iter().map(move |&to| (from, to)));
    let cuts = links.filter(|&(from, to)| from != to && !passes(from, to));
    cuts.map(|(from, to)| [from.0, to.0]).collect()
}
