//! A node's cache of the [cluster record](kontiki_commands::command::record), and the settings that
//! follow from it (rule "cluster record").
//!
//! A node learns the record from its replicas and from its peers' gossip, and the greater version
//! wins. The same gossip tells what each node's configuration says.
//!
//! Invariant: a node accepts a peer's answer only once it has the peer's record. So no answer
//! reflects a state whose record the gateway lacks.

mod release_0_6;

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_commands::EventFlags;
use kontiki_commands::command::record::ClusterRecord;
use kontiki_commands::command::settings::{Setting, SettingValues, SettingsChange, StoreSettings};
use kontiki_kv::{Limit, Policy};
use kontiki_types::{CollectBTree, NodeId};

use crate::peer::{BootId, EventSetting, Frames, LimitSetting, RecordMessage, RecordReport};
pub use release_0_6::GossipedSettings;

/// The cluster-wide settings in effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EffectiveSettings {
    /// `maxmemory` and its policy.
    pub limit: Limit,
    /// `notify-keyspace-events`.
    pub events: EventFlags,
    /// `replicas`, if it is set.
    pub replicas: Option<usize>,
}

impl EffectiveSettings {
    /// Interprets stored values.
    pub fn of(values: &SettingValues) -> Self {
        let value = |setting| values.get(&setting).copied().unwrap_or(0);
        let policy = values
            .get(&Setting::MaxMemoryPolicy)
            .map_or(Policy::Refuse, |it| Policy::numbered(*it as u8));
        Self {
            limit: Limit { bytes: value(Setting::MaxMemory), policy },
            events: EventFlags::from_bits(value(Setting::NotifyKeyspaceEvents) as u16),
            replicas: Some(value(Setting::Replicas) as usize).filter(|replicas| *replicas > 0),
        }
    }
}

/// A setting on which the nodes' files differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// The setting.
    pub setting: Setting,
    /// The nodes by their value, which is `None` if they do not set it.
    pub nodes: BTreeMap<Option<u64>, Vec<NodeId>>,
    /// The nodes that have not reported their files.
    pub unknown: Vec<NodeId>,
}

impl Disagreement {
    /// Formats a value as `CONFIG GET` does.
    pub fn show(&self, value: u64) -> String {
        let settings = EffectiveSettings::of(&[(self.setting, value)].into());
        match self.setting {
            Setting::MaxMemory | Setting::Replicas => value.to_string(),
            Setting::MaxMemoryPolicy => settings.limit.policy.name().to_owned(),
            Setting::NotifyKeyspaceEvents => format!("\"{}\"", settings.events),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RecordCache {
    record: Arc<ClusterRecord>,
    stored: StoreSettings,
    /// This node's configuration.
    files: SettingValues,
    /// Each peer's last report, and the version of the record that it was sent since.
    peers: BTreeMap<NodeId, (RecordReport, u64)>,
    /// The peers with tracking clients, derived from the reports.
    pub(crate) tracking_peers: Vec<NodeId>,
    gossiped: GossipedSettings,
    pub(crate) effective: EffectiveSettings,
}

impl RecordCache {
    pub(crate) fn new(files: SettingValues, gossiped: GossipedSettings) -> Self {
        Self { files, gossiped, ..Self::default() }
    }

    pub(crate) fn record(&self) -> &Arc<ClusterRecord> {
        &self.record
    }

    /// Adopts a record if it is newer. Returns whether it was.
    pub(crate) fn adopt(&mut self, record: Arc<ClusterRecord>) -> bool {
        let is_newer = record.version > self.record.version;
        if is_newer {
            (self.stored, self.record) = (StoreSettings::read(&record.settings), record);
        }
        is_newer
    }

    pub(crate) fn set_files(&mut self, files: SettingValues) {
        self.files = files;
    }

    pub(crate) fn report(&self, boot_id: BootId, has_tracking_clients: bool) -> RecordMessage {
        let (version, files) = (self.record.version, self.files.clone());
        RecordMessage::Report {
            report: RecordReport { boot_id, version, files, has_tracking_clients },
        }
    }

    /// Records a peer's report, and sends it the record if it lacks that. Returns whether the report
    /// differs from its last one.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        report: RecordReport,
        frames: &mut Frames,
    ) -> bool {
        let boot_id = report.boot_id;
        let before = self.peers.insert(from, (report.clone(), 0));
        self.required_by(from, boot_id, frames);
        let tracking = self.peers.iter().filter(|(_, (report, _))| report.has_tracking_clients);
        self.tracking_peers = tracking.map(|(peer, _)| *peer).collect();
        before.is_none_or(|(before, _)| before != report)
    }

    /// Returns the version that an answer to a peer requires, unless the peer is known to have it.
    /// Sends the record ahead, once.
    #[inline]
    pub(crate) fn required_by(
        &mut self,
        peer: NodeId,
        boot_id: BootId,
        frames: &mut Frames,
    ) -> Option<u64> {
        let version = Some(self.record.version).filter(|version| *version > 0)?;
        match self.peers.get_mut(&peer) {
            Some((report, _)) if report.boot_id == boot_id && report.version >= version => {
                return None;
            }
            Some((_, sent)) if *sent < version => {
                *sent = version;
                let record = ClusterRecord::clone(&self.record);
                frames.in_order(peer).record(&RecordMessage::Record { record });
            }
            _ => {}
        }
        Some(version)
    }

    /// Returns whether a peer has reported a record before `version`.
    pub(crate) fn is_behind(&self, peer: NodeId, version: u64) -> bool {
        self.peers.get(&peer).is_some_and(|(report, _)| report.version < version)
    }

    pub(crate) fn gossiped(&self) -> GossipedSettings {
        self.gossiped
    }

    pub(crate) fn merge_gossiped(&mut self, limit: LimitSetting, events: EventSetting) -> bool {
        self.gossiped.merge(limit, events)
    }

    pub(crate) fn set_gossiped(&mut self, values: &SettingValues) {
        self.gossiped.set(values);
    }

    pub(crate) fn set_gossiped_replicas(&mut self, replicas: Option<u64>) {
        self.gossiped.replicas = replicas;
    }
}

// The settings. `peers` are the other members.
impl RecordCache {
    /// Computes the settings in effect. `is_held` means that the store is at cluster version 6.
    pub(crate) fn evaluate(&self, peers: &[NodeId], is_held: bool) -> EffectiveSettings {
        let mut values = SettingValues::new();
        if self.stored.files.is_none() {
            // The first adoption is pending, or would store nothing. A limit can delete keys, so
            // silence is no consent to it.
            let have_all_reported = peers.iter().all(|peer| self.peers.contains_key(peer));
            let undisputed = self.files.iter().filter(|(it, _)| {
                self.by_value(**it, peers).len() == 1
                    && (have_all_reported || **it != Setting::MaxMemory)
            });
            values.extend(undisputed);
            values.extend(self.gossiped.values(is_held));
        }
        values.extend(&self.stored.values);
        EffectiveSettings::of(&values)
    }

    /// Returns the change that the files call for, once every member has reported its own.
    pub(crate) fn adoption(&self, peers: &[NodeId]) -> Option<SettingsChange> {
        if !peers.iter().all(|peer| self.peers.contains_key(peer)) {
            return None;
        }
        let before = self.stored.files.clone();
        let source = |setting| match self.by_value(setting, peers).len() {
            1 => Some(&self.files),
            _ => before.as_ref(),
        };
        let value = |setting| Some((setting, *source(setting)?.get(&setting)?));
        let files: SettingValues = Setting::ALL.into_iter().filter_map(value).collect_btree();
        let carried = self.gossiped.values(false);
        let is_due = match &before {
            Some(before) => *before != files,
            None => {
                !files.is_empty() || !carried.is_empty() || self.stored != StoreSettings::default()
            }
        };
        is_due.then_some(SettingsChange::Adopt { before, files, carried })
    }

    /// Returns the settings whose change in some nodes' files is not in effect.
    pub(crate) fn disagreements(&self, me: NodeId, peers: &[NodeId]) -> Vec<Disagreement> {
        let unknown: Vec<NodeId> =
            peers.iter().copied().filter(|peer| !self.peers.contains_key(peer)).collect();
        let disagreement = |setting| {
            let (mut nodes, own) = (self.by_value(setting, peers), self.files.get(&setting));
            nodes.entry(own.copied()).or_default().push(me);
            nodes.values_mut().for_each(|nodes| nodes.sort_unstable());
            let is_changed = self.stored.files.as_ref().and_then(|it| it.get(&setting)) != own;
            (nodes.len() > 1 || is_changed && !unknown.is_empty()).then(|| Disagreement {
                setting,
                nodes,
                unknown: unknown.clone(),
            })
        };
        Setting::ALL.into_iter().filter_map(disagreement).collect()
    }

    /// Groups the peers that have reported by their value of a setting. This node's value is always listed.
    fn by_value(&self, setting: Setting, peers: &[NodeId]) -> BTreeMap<Option<u64>, Vec<NodeId>> {
        let mut nodes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        nodes.entry(self.files.get(&setting).copied()).or_default();
        for (peer, (report, _)) in self.peers.iter().filter(|(peer, _)| peers.contains(peer)) {
            nodes.entry(report.files.get(&setting).copied()).or_default().push(*peer);
        }
        nodes
    }
}
