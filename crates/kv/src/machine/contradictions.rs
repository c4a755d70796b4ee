//! Reports of entries and stored state that contradict the commit protocol.
//!
//! These cannot be assertions: an entry that stops one replica stops all of them, at every restart.
//! So the entry has a deterministic result, and the driver logs the report. Reports are local to the
//! replica, and never affect its state.

use kontiki_commands::TxnId;
use kontiki_values::Store;

use super::Machine;

/// The number of reports kept until the driver takes them. The first ones point to the cause.
const CONTRADICTIONS_MAX: usize = 64;

impl<S: Store> Machine<S> {
    /// Takes the descriptions of the first 64 contradictions found since the last call, such as two
    /// decisions for one transaction. Each indicates a bug or corruption. The machine stays usable.
    pub fn take_contradictions(&mut self) -> Vec<String> {
        std::mem::take(&mut self.contradictions)
    }

    /// Reports a contradiction that the current entry has revealed in a transaction.
    #[cold]
    pub(crate) fn report_contradiction(&mut self, id: TxnId, what: &str) {
        if self.contradictions.len() < CONTRADICTIONS_MAX {
            self.contradictions.push(format!("entry {}: {what} ({id:?})", self.current_index));
        }
    }
}
