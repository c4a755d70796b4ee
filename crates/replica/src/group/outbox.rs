//! The unreplicated side effects of scripts: their diagnostics.
//!
//! A script may be executed many times, but at most one of its entries takes effect. The node that
//! proposed an entry buffers its side effects, and releases them only if it applies that same entry
//! and the entry takes effect. The buffer outlives the node's term, since the next leader may
//! commit the entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_raft::Entries;
use kontiki_types::{Index, LogId, Term};

use crate::effect::Effect;

/// The side effects of the script entries that this replica has proposed and not applied.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    entries: BTreeMap<Index, (Term, Vec<Effect>)>,
}

impl Outbox {
    pub(super) fn proposed(&mut self, id: LogId, effects: Vec<Effect>) {
        if !effects.is_empty() {
            self.entries.insert(id.index, (id.term, effects));
        }
    }

    /// Drops the side effects of entries that another leader has overwritten.
    pub(super) fn committed(&mut self, entries: &Entries<Bytes>) {
        if self.entries.is_empty() {
            return;
        }
        for LogId { term, index } in entries.iter().map(|entry| entry.id) {
            if self.entries.get(&index).is_some_and(|(proposed_in, _)| *proposed_in != term) {
                self.entries.remove(&index);
            }
        }
    }

    /// Drops the side effects of entries that a snapshot has replaced: their outcome is unknown.
    pub(super) fn skipped(&mut self, upto: Index) {
        self.entries.retain(|index, _| *index > upto);
    }

    /// Removes and returns the side effects of an applied entry.
    pub(super) fn take(&mut self, index: Index) -> Vec<Effect> {
        self.entries.remove(&index).map(|(_, effects)| effects).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_raft::{Entry, EntryData};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    #[test]
    fn side_effects_are_released_once() {
        let mut outbox = Outbox::default();
        for index in 1..=3 {
            outbox.proposed(id(1, index), vec![Effect::Traced(Box::default())]);
        }
        outbox.skipped(Index(1));
        let committed = [id(1, 2), id(2, 3)].map(|id| Entry { id, data: EntryData::Noop });
        outbox.committed(&committed.into_iter().collect());
        assert_eq!([1, 2, 2, 3].map(|index| outbox.take(Index(index)).len()), [0, 1, 0, 0]);
    }
}
