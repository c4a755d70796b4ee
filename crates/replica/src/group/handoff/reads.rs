//! The reads that a replica holds during hand-offs.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::read_round::ReadRound;
use kontiki_commands::command::run::AwaitedKeys;
use kontiki_routing::{PendingRead, Response};
use kontiki_types::{Index, Instant};
use kontiki_values::Reply;

use super::{HOLD_MAX, ROUND_MAX};
use crate::group::{Group, GroupContext};

/// The leader's last [notice](crate::peer::Notice::Handoff) about a key.
#[derive(Debug)]
struct Progress {
    pushed: Index,
    served: Index,
    expires: Instant,
}

#[derive(Debug)]
struct HeldRead {
    read: PendingRead,
    /// The last push before the read. It does not wait for later ones, and so cannot starve.
    pushed: Index,
    until: Instant,
}

#[derive(Debug, Default)]
pub(in crate::group) struct HeldReads {
    keys: BTreeMap<Bytes, Progress>,
    reads: Vec<HeldRead>,
}

impl HeldReads {
    pub(in crate::group) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }
}

impl Group {
    /// Queues a read for a read index, once the hand-offs of its keys have ended. A round skips the
    /// reads of those keys instead.
    pub(in crate::group) fn read_after_handoffs(
        &mut self,
        mut read: PendingRead,
        node: &mut GroupContext<'_>,
    ) {
        if let Some(AwaitedKeys { keys }) = read.read.data() {
            let awaited =
                keys.iter().map(|key| Reply::Boolean(self.is_awaited(key, node))).collect();
            return node.answer(read.caller, Response::Reply(Reply::Array(awaited)));
        }
        let HeldReads { keys, reads } = &mut self.reads.held;
        if !keys.is_empty()
            && let Some(round) = read.read.data::<ReadRound>()
            && !round.is_first_phase
        {
            read.read = round.without(|key| keys.contains_key(key)).into();
        }
        let mut pushed = None;
        if !keys.is_empty() && reads.len() < node.config.waiting_max {
            read.read.each_key(&mut |key| pushed = pushed.max(keys.get(key).map(|it| it.pushed)));
        }
        match pushed {
            Some(pushed) => reads.push(HeldRead { read, pushed, until: node.now + HOLD_MAX }),
            None => self.read(read, node),
        }
    }

    /// Records the progress of a key's hand-off.
    pub(in crate::group) fn on_handoff_progress(
        &mut self,
        key: Bytes,
        (pushed, served): (Index, Index),
        node: &mut GroupContext<'_>,
    ) {
        let keys = &mut self.reads.held.keys;
        if served >= pushed {
            keys.remove(&key);
            // At once, since a later read of the key would overtake them.
            self.release_held_reads(node.now, node);
        } else if keys.len() < node.config.waiting_max {
            keys.insert(key, Progress { pushed, served, expires: node.now + ROUND_MAX });
        }
    }

    /// Forgets the hand-offs whose final notice was lost, and releases the reads that are due.
    pub(super) fn poll_held_reads(&mut self, node: &mut GroupContext<'_>) {
        if !self.reads.held.keys.is_empty() {
            self.reads.held.keys.retain(|_, progress| progress.expires > node.now);
            self.release_held_reads(node.now, node);
        }
    }

    /// Releases the reads whose hand-offs have ended, or whose hold ends by `now`.
    pub(in crate::group) fn release_held_reads(
        &mut self,
        now: Instant,
        node: &mut GroupContext<'_>,
    ) {
        let HeldReads { keys, reads } = &mut self.reads.held;
        let is_due = |held: &mut HeldRead| {
            let mut is_served = true;
            held.read.read.each_key(&mut |key| {
                is_served &= keys.get(key).is_none_or(|progress| progress.served >= held.pushed);
            });
            is_served || held.until <= now
        };
        let due: Vec<HeldRead> = reads.extract_if(.., is_due).collect();
        for held in due {
            self.read(held.read, node);
        }
    }
}
