//! The frames of a bare Raft cluster's replay.

use kontiki_console::raft;
use kontiki_raft::Message;
use serde_json::{Map, Value, json};

use super::command::Command;
use super::{Core, GROUP, RaftCluster};
use crate::observe::recording::cuts;
use crate::observe::{self, trace};

impl Drop for RaftCluster {
    fn drop(&mut self) {
        self.add_frame(None);
        observe::submit(self.trace.take(), self.recording.take());
    }
}

impl RaftCluster {
    /// Explains the current state, as a step of the replay and a comment in the trace.
    pub(crate) fn narrate(&mut self, caption: &str) {
        self.log_trace(|| format!("# {caption}"));
        self.add_frame(Some(caption));
    }

    #[cold]
    pub(super) fn observe_delivery(&mut self, message: &Message<Command>) {
        if let Some(sender) = self.nodes.get_mut(&message.from.node) {
            sender.sent.entry(message.to.node).or_default().count(&message.body);
        }
        if self.is_running(message.to.node)
            && let Some(line) = trace::message(message)
        {
            self.log_trace(|| line);
        }
    }

    /// Records the pending election events, and a frame if one is due.
    #[cold]
    pub(super) fn record(&mut self) {
        let Some(recording) = &mut self.recording else { return };
        for node in self.nodes.values_mut() {
            while let Some(event) = node.raft.as_mut().and_then(Core::take_election_event) {
                recording.add_event(self.now, node.me.node, GROUP, &event);
            }
        }
        if recording.is_frame_due(self.now) {
            self.add_frame(None);
        }
    }

    fn add_frame(&mut self, caption: Option<&str>) {
        let Some(mut recording) = self.recording.take() else { return };
        let replicas = self.nodes.values().filter_map(|node| {
            let sent = Vec::from_iter(node.sent.clone());
            Some(raft::replica(node.raft.as_ref()?, &sent, self.now))
        });
        let down = self.nodes.ids().filter(|&id| !self.is_running(id));
        let missing: Map<_, _> = down.map(|id| (id.to_string(), Value::from("down"))).collect();
        let cuts = cuts(&self.node_ids(), |from, to| {
            self.is_connected(from) && self.is_connected(to) && self.links.network.passes(from, to)
        });
        let groups = json!({ GROUP.to_string(): replicas.collect::<Value>() });
        let frame =
            json!({ "groups": groups, "missing": missing, "cuts": cuts, "caption": caption });
        recording.add_frame(self.now, frame);
        self.recording = Some(recording);
    }
}
