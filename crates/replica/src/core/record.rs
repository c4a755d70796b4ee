//! The entry points of the [cache of the cluster record](crate::record), and its gossip.

use std::sync::Arc;

use kontiki_commands::command::Read;
use kontiki_commands::command::keyspace_read::KeyspaceQuery;
use kontiki_commands::command::record::{AwaitRecord, ClusterRecord};
use kontiki_commands::command::settings::{SettingValues, SettingsChange};
use kontiki_commands::command::txn::resolved::AwaitInvalidations;
use kontiki_routing::Caller;
use kontiki_types::{ClusterVersion, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::peer::RecordMessage;
use crate::record::{Disagreement, EffectiveSettings, GossipedSettings};

impl Core {
    /// Returns the newest known cluster record.
    pub fn record(&self) -> &Arc<ClusterRecord> {
        self.records.record()
    }

    /// Returns the cluster-wide settings in effect.
    pub fn settings(&self) -> EffectiveSettings {
        self.records.effective
    }

    /// Adopts a local replica's or a peer's record, if it is newer than the known one.
    pub fn adopt_record(&mut self, record: Arc<ClusterRecord>) {
        if self.records.adopt(record) {
            self.context.effects.push(Effect::Record(Arc::clone(self.record())));
            self.refresh_settings();
            self.broadcast_record_report();
        }
    }

    /// Sets the cluster-wide settings in this node's configuration, after a reload.
    pub fn set_setting_files(&mut self, files: SettingValues) {
        self.records.set_files(files);
        self.refresh_settings();
        self.broadcast_record_report();
    }

    /// Returns the change that the nodes' files call for, if this node is the one to submit it.
    pub fn settings_adoption(&self) -> Option<SettingsChange> {
        let is_responsible = self.context.replicas.leads(self.context.metadata_group())
            && self.context.nodes.me().cluster_version >= ClusterVersion::SEVENTH
            && self.context.versions().held_version(self.context.now).is_none();
        is_responsible.then(|| self.records.adoption(&self.other_members()))?
    }

    /// Returns the cluster-wide settings on which the nodes' files differ.
    pub fn setting_disagreements(&self) -> Vec<Disagreement> {
        match self.context.versions().held_version(self.context.now) {
            Some(_) => Vec::new(),
            None => self.records.disagreements(self.context.nodes.id(), &self.other_members()),
        }
    }

    /// Returns whether all live peers have reported the record `version`, or a later one.
    pub fn peers_have_record(&self, version: u64) -> bool {
        let nodes = &self.context.nodes;
        let mut alive = nodes.peer_ids().filter(|peer| nodes.is_alive(*peer, self.context.now));
        !alive.any(|peer| self.records.is_behind(peer, version))
    }

    /// Takes over a read that is for the gateway itself. Returns whether `read` is one.
    pub(super) fn intercept_local_read(&mut self, caller: Caller, read: &Read) -> bool {
        if let Some(run) = read.data() {
            self.start_validated_run(caller, run);
        } else if read.data::<AwaitRecord>().is_some() {
            self.context.effects.push(Effect::SpreadRecord { caller });
        } else if read.data::<AwaitInvalidations>().is_some() {
            self.answer_after_invalidations(caller);
        } else if let Some(query) = KeyspaceQuery::of(read) {
            self.context.effects.push(Effect::ReadKeyspace { caller, query });
        } else {
            return false;
        }
        true
    }

    /// Handles a peer's message. Returns whether the frame's later answers may be accepted.
    pub(super) fn on_record_message(&mut self, from: NodeId, message: RecordMessage) -> bool {
        let peer_version = match message {
            RecordMessage::Record { record } => {
                self.adopt_record(Arc::new(record));
                return true;
            }
            RecordMessage::Required { version } => version,
            RecordMessage::Report { report } => {
                let is_ahead = report.version > self.record().version;
                if self.records.on_report(from, report, &mut self.context.frames) {
                    self.refresh_settings();
                    self.context.effects.push(Effect::RecordReported);
                }
                if is_ahead {
                    self.send_record_report(from);
                }
                return true;
            }
        };
        let is_current = peer_version <= self.record().version;
        if !is_current {
            self.request_gossip(from);
        }
        is_current
    }

    pub(super) fn send_record_report(&mut self, to: NodeId) {
        let peer = self.context.nodes.peer(to);
        if peer.is_some_and(|peer| peer.cluster_version >= ClusterVersion::SEVENTH) {
            let boot_id = self.context.nodes.boot_id();
            let report = self.records.report(boot_id, self.messaging.has_tracking_clients);
            self.context.frames.to(to).record(&report);
        }
    }

    pub(super) fn broadcast_record_report(&mut self) {
        let peers: Vec<NodeId> = self.context.nodes.peer_ids().collect();
        peers.into_iter().for_each(|peer| self.send_record_report(peer));
    }

    /// Puts the settings into effect, after any of their inputs has changed.
    pub(super) fn refresh_settings(&mut self) {
        let is_held = self.context.versions().held_version(self.context.now).is_some();
        let settings = self.records.evaluate(&self.other_members(), is_held);
        if std::mem::replace(&mut self.records.effective, settings) != settings {
            self.maxmemory.set_limit(settings.limit);
            self.messaging.events = settings.events;
            self.context.effects.push(Effect::Settings(settings));
        }
    }

    fn other_members(&self) -> Vec<NodeId> {
        let members = self.context.nodes.peers().filter(|peer| !self.context.has_left(peer));
        members.map(|peer| peer.id).collect()
    }
}

// The settings at cluster version 6.
impl Core {
    /// Changes settings for a store that has no cluster record yet.
    pub fn set_gossiped_settings(&mut self, values: &SettingValues) {
        self.records.set_gossiped(values);
        self.on_gossiped_settings_changed();
        self.broadcast_gossip();
    }

    /// Sets `replicas` as the nodes' profiles have it.
    pub fn set_gossiped_replicas(&mut self, replicas: Option<u64>) {
        self.records.set_gossiped_replicas(replicas);
        self.refresh_settings();
    }

    /// Returns the settings as 0.6.0 keeps them.
    pub fn gossiped_settings(&self) -> GossipedSettings {
        self.records.gossiped()
    }

    pub(super) fn on_gossiped_settings_changed(&mut self) {
        self.context.effects.push(Effect::GossipedEvents(self.records.gossiped().events));
        self.refresh_settings();
    }
}
