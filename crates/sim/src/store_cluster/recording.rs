//! The frames of a store cluster's replay.

use kontiki_console::raft;
use kontiki_raft::ElectionEvent;
use kontiki_types::{GroupId, NodeId};
use serde_json::{Map, Value, json};

use super::StoreCluster;
use crate::observe;
use crate::observe::recording::{Recording, cuts};

impl Drop for StoreCluster {
    fn drop(&mut self) {
        observe::submit(self.trace.take(), self.finish_recording());
    }
}

impl StoreCluster {
    pub(crate) fn start_recording(&mut self) {
        self.recording = Some(Recording::default());
    }

    /// Returns the recording, with a frame of the final state.
    pub(crate) fn finish_recording(&mut self) -> Option<Recording> {
        let mut recording = self.recording.take()?;
        recording.add_frame(self.now, self.frame());
        Some(recording)
    }

    /// Records the election events of a node's event loop iteration, and a frame if one is due.
    pub(super) fn record(&mut self, node: NodeId, events: &[(GroupId, ElectionEvent)]) {
        let Some(mut recording) = self.recording.take() else { return };
        for (group, event) in events {
            recording.add_event(self.now, node, *group, event);
        }
        if recording.is_frame_due(self.now) {
            recording.add_frame(self.now, self.frame());
        }
        self.recording = Some(recording);
    }

    fn frame(&self) -> Value {
        let mut missing = Map::new();
        let mut live = Vec::new();
        for (id, node) in &self.nodes {
            match &node.running {
                None => drop(missing.insert(id.to_string(), "down".into())),
                Some(_) if node.paused_until > self.now => {
                    drop(missing.insert(id.to_string(), "paused".into()))
                }
                Some(running) => live.push((running.core(), node.clock.monotonic(self.now))),
            }
        }
        let groups = self.checks.keys().map(|&group| {
            let replicas = live.iter().filter_map(|(core, now)| {
                Some(raft::replica(core.replica(group)?, core.traffic(group), *now))
            });
            (group.to_string(), replicas.collect::<Value>())
        });
        let cuts = cuts(&self.node_ids(), |from, to| self.network.passes(from, to));
        json!({ "cuts": cuts, "groups": groups.collect::<Map<_, _>>(), "missing": missing })
    }
}
