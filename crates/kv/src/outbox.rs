//! The results of applying entries, collected for the driver.
//!
//! They are local to the replica, and no applied entry depends on them.

use std::mem::take;

use bytes::Bytes;
use kontiki_commands::notifications::Events;
use kontiki_commands::{KeyEvent, TxnId};
use kontiki_types::{ClientId, Index, Seq};

use crate::watched_keys::WatchedKeys;
use crate::{ChangedKeys, Outcome};

/// The number of contradictions kept. The first ones point to the cause.
const CONTRADICTIONS_MAX: usize = 64;

/// The results of applying entries, for the driver to deliver.
#[derive(Debug, Default)]
pub struct Applied {
    /// The number of entries applied.
    pub count: usize,
    /// The outcome of each write, in order.
    pub outcomes: Vec<Outcome>,
    /// The script entries that took effect. An entry that was answered from completion records is
    /// not among them, although its verdicts are [`Done`](crate::Verdict::Done).
    pub effective_scripts: Vec<Index>,
    /// The writes that changed nothing.
    pub without_effect: Vec<(ClientId, Seq)>,
    /// The keyspace notifications and the scripts' messages, in order.
    pub events: Vec<KeyEvent>,
    /// The changed keys among those that blocked clients watch. Each watch fires once.
    pub ready_keys: Vec<Bytes>,
    /// All modified keys, if they are [tracked](crate::Machine::track_changed_keys).
    pub changed_keys: ChangedKeys,
    /// The transaction that has modified all of `changed_keys`, if a single one has.
    pub changing_txn: Option<TxnId>,
    /// Descriptions of the first 64 contradictions of the commit protocol, such as two decisions
    /// for one transaction. Each indicates a bug or corruption. The machine stays usable.
    pub contradictions: Vec<String>,
}

/// The parts of the next [`Applied`], with the settings that select them.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) effective_scripts: Vec<Index>,
    pub(crate) without_effect: Vec<(ClientId, Seq)>,
    pub(crate) watched_keys: WatchedKeys,
    pub(crate) events: Events,
    contradictions: Vec<String>,
}

impl Outbox {
    /// Takes the results of the last `count` entries.
    pub(crate) fn take(&mut self, count: usize) -> Applied {
        Applied {
            count,
            outcomes: take(&mut self.outcomes),
            effective_scripts: take(&mut self.effective_scripts),
            without_effect: take(&mut self.without_effect),
            events: take(&mut self.events.queue),
            ready_keys: self.watched_keys.take(),
            changed_keys: self.watched_keys.modified.as_mut().map(take).unwrap_or_default(),
            changing_txn: self.watched_keys.sole_txn.take(),
            contradictions: take(&mut self.contradictions),
        }
    }

    /// Reports that the entry `index` contradicts the commit protocol.
    ///
    /// That cannot be an assertion: an entry that stops one replica stops all of them, at every
    /// restart. So the entry has a deterministic result, and the driver logs the report.
    #[cold]
    pub(crate) fn report_contradiction(&mut self, index: Index, id: TxnId, what: &str) {
        if self.contradictions.len() < CONTRADICTIONS_MAX {
            self.contradictions.push(format!("entry {index}: {what} ({id:?})"));
        }
    }
}
