//! The by-products of applying entries, collected for the driver.
//!
//! They are local to the replica, and no applied entry depends on them.

use kontiki_commands::TxnId;
use kontiki_commands::notifications::Events;
use kontiki_types::{ClientId, Index, Seq};

use crate::watched_keys::WatchedKeys;

/// The number of contradictions kept. The first ones point to the cause.
const CONTRADICTIONS_MAX: usize = 64;

/// The by-products of the entries being applied.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) effective_scripts: Vec<Index>,
    pub(crate) without_effect: Vec<(ClientId, Seq)>,
    pub(crate) watched_keys: WatchedKeys,
    pub(crate) events: Events,
    pub(crate) contradictions: Vec<String>,
}

impl Outbox {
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
