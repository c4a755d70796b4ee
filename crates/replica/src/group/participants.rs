//! The participants of commits whose replies wait for cache invalidations.

use bytes::Bytes;
use kontiki_commands::{Body, Proposal};
use kontiki_raft::{Entries, EntryData};
use kontiki_routing::{Caller, Response};
use kontiki_types::Index;

use super::{Group, GroupContext};
use crate::txn::messages::TxnOutput;

impl Group {
    /// Records the participants of the committed entries that may answer local writes.
    pub(super) fn record_participants(
        &mut self,
        entries: &Entries<Bytes>,
        node: &GroupContext<'_>,
    ) {
        if node.configuration.is_none() || self.writes.len() == 0 {
            return;
        }
        self.participants.retain(|index, _| {
            *index > self.state.applied.index || !self.publications.is_delivered(*index)
        });
        for entry in entries {
            if let EntryData::Command(command) = &entry.data
                && Proposal::is_commit(command)
                && let Ok(Proposal { body: Body::Commit(commit), .. }) = Proposal::decode(command)
                && !commit.record.participants.is_empty()
                // A late flush would also empty the cache of a client that starts tracking next.
                && (node.has_tracking_clients || commit.keyspace.is_some())
            {
                self.participants.insert(entry.id.index, commit.record.participants);
            }
        }
    }

    /// Answers a write in the entry `index`, after the entry's recorded participants if it has any.
    pub(super) fn answer_write(
        &self,
        index: Index,
        caller: Caller,
        answer: Response,
        node: &mut GroupContext<'_>,
    ) {
        match self.participants.get(&index).cloned() {
            Some(groups) => {
                node.txn_outputs.push_back(TxnOutput::Answer { groups, caller, answer })
            }
            None => node.answer(caller, answer),
        }
    }
}
