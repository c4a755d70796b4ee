//! Deferred, batched apply on followers.
//!
//! A leader has clients to answer, so it applies entries immediately. A follower without local
//! requests may buffer committed entries and apply them as one batch, which costs about as much as
//! a single entry. This matters with many groups, where each append carries only one or two
//! entries, and with large collections, whose tree nodes are copied once per batch.
//!
//! The delay is not observable: reads wait for their index, a new leader applies its buffer, and
//! entries that may change slot ownership, or are known to have messages, are never deferred. Nor is
//! anything on a node whose clients wait for cache invalidations.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_raft::{Entries, Entry, EntryData, Role};
use kontiki_types::Index;

use super::{Group, GroupContext};
use crate::effect::Effect;

/// Maximum time that an entry is buffered.
const DELAY_MAX: Duration = Duration::from_millis(100);

/// Maximum entries and command bytes in the buffer. A new leader has to apply them first.
const ENTRIES_MAX: usize = 192;
const BYTES_MAX: usize = 128 << 10;

/// Committed entries not yet sent to the apply stage.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The last entry that was sent. The buffered ones follow it without a gap.
    pub(super) last_emitted: Index,
    ranges: Vec<Entries<Bytes>>,
    entries: usize,
    bytes: usize,
    /// Whether any of them must not be deferred.
    is_urgent: bool,
}

impl Lag {
    pub(super) fn after(last_emitted: Index) -> Self {
        Self { last_emitted, ..Self::default() }
    }

    fn push(&mut self, entries: Entries<Bytes>) {
        let next = Index(self.last_emitted.0 + self.entries as u64 + 1);
        debug_assert!(
            entries.iter().next().is_none_or(|first| first.id.index == next),
            "the committed entries do not continue at {next}"
        );
        self.entries += entries.len();
        for entry in &entries {
            self.bytes += command(entry).map_or(0, Bytes::len);
            self.is_urgent |= !is_deferrable(entry);
        }
        self.ranges.push(entries);
    }

    fn is_large(&self) -> bool {
        self.entries >= ENTRIES_MAX || self.bytes >= BYTES_MAX
    }
}

fn command(entry: &Entry<Bytes>) -> Option<&Bytes> {
    match &entry.data {
        EntryData::Command(command) => Some(command),
        EntryData::Noop | EntryData::Membership(_) => None,
    }
}

fn is_deferrable(entry: &Entry<Bytes>) -> bool {
    match &entry.data {
        EntryData::Command(command) => !Proposal::is_for_ownership(command),
        EntryData::Noop => true,
        EntryData::Membership(_) => false,
    }
}

impl Group {
    /// Applies or buffers newly committed entries.
    pub(super) fn committed(&mut self, entries: Entries<Bytes>, node: &mut GroupContext<'_>) {
        let is_first = self.lag.ranges.is_empty();
        self.lag.push(entries);
        if !self.may_lag(node) {
            self.flush_lag(node);
        } else if is_first {
            node.lagging.push_back((node.now + DELAY_MAX, self.id));
        }
    }

    /// Flushes the buffer if it may no longer be deferred.
    pub(super) fn flush_lag_if_due(&mut self, node: &mut GroupContext<'_>) {
        if !self.lag.ranges.is_empty() && !self.may_lag(node) {
            self.flush_lag(node);
        }
    }

    fn may_lag(&self, node: &GroupContext<'_>) -> bool {
        self.role == Role::Follower
            && !node.has_tracking_clients
            && !self.lag.is_urgent
            && !self.lag.is_large()
            && !self.has_waiting()
            && self.publications.announced <= self.lag.last_emitted
    }

    /// Sends all buffered entries to the apply stage.
    pub(crate) fn flush_lag(&mut self, node: &mut GroupContext<'_>) {
        let Some(last) = self.lag.ranges.last().and_then(|entries| entries.last()) else { return };
        let (index, commit) = (last.id.index, self.raft.commit());
        assert!(index <= commit, "group {} applies entry {index}, beyond {commit}", self.id);
        let lag = std::mem::replace(&mut self.lag, Lag::after(index));
        let group = self.id;
        let effects = lag.ranges.into_iter().map(|entries| Effect::Apply { group, entries });
        node.effects.extend(effects);
        self.release_reads(node);
    }
}
