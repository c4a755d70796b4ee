//! A recording of the Raft replicas and their elections, which the console's Raft view replays.
//!
//! Recording only observes. It changes neither the schedule nor the random numbers of a run.

use std::time::Duration;

use kontiki_console::raft;
use kontiki_raft::ElectionEvent;
use kontiki_types::{GroupId, Instant, NodeId};
use serde_json::{Map, Value, json};

use super::StoreCluster;

/// The virtual time between two frames.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Recording {
    start: Instant,
    next_frame_at: Instant,
    frames: Vec<Value>,
    events: Vec<Value>,
}

impl StoreCluster {
    pub(crate) fn start_recording(&mut self) {
        self.recording = Some(Recording { start: self.now, ..Recording::default() });
    }

    /// Returns the frames and the election events, in the form of the console's `Recording`.
    pub(crate) fn take_recording(&mut self) -> Value {
        let Recording { frames, events, .. } = self.recording.take().unwrap_or_default();
        let mut recording = Value::Null;
        (recording["frames"], recording["events"]) = (frames.into(), events.into());
        recording
    }

    /// Records the election events of a node's event loop iteration, and a frame if one is due.
    pub(super) fn record(&mut self, node: NodeId, events: &[(GroupId, ElectionEvent)]) {
        let Some(mut recording) = self.recording.take() else { return };
        let time = self.now.since(recording.start);
        for (group, event) in events {
            let mut event = raft::election_event(node, time, event);
            event["group"] = group.0.into();
            recording.events.push(event);
        }
        if recording.next_frame_at <= self.now {
            recording.next_frame_at = self.now + FRAME_INTERVAL;
            recording.frames.push(self.frame(time));
        }
        self.recording = Some(recording);
    }

    fn frame(&self, time: Duration) -> Value {
        let mut missing = Map::new();
        let mut live = Vec::new();
        for (id, node) in &self.nodes {
            match &node.running {
                None => drop(missing.insert(id.to_string(), "down".into())),
                Some(_) if node.paused_until > self.now => {
                    drop(missing.insert(id.to_string(), "paused".into()))
                }
                Some(running) => live.push((&running.core, node.clock.monotonic(self.now))),
            }
        }
        let groups = self.checks.keys().map(|&group| {
            let replicas = live.iter().filter_map(|(core, now)| {
                Some(raft::replica(core.replica(group)?, core.traffic(group), *now))
            });
            (group.to_string(), replicas.collect::<Value>())
        });
        json!({ "time": time.as_millis() as u64, "groups": groups.collect::<Map<_, _>>(), "missing": missing })
    }
}
