//! State Machine Safety (Raft paper, Figure 3 and §5.4.3): if a replica has applied an entry at an
//! index, no replica ever applies a different entry there. Entries must also be applied in order,
//! exactly once and without gaps.

use kontiki_types::{Index, LogId};

use super::by_index::ByIndex;
use super::{Checked, Violation};

/// The State Machine Safety checker for one group.
#[derive(Debug, Default)]
pub struct StateMachineSafety {
    entries: ByIndex<(LogId, u64)>,
    states: ByIndex<u64>,
}

impl StateMachineSafety {
    /// Records that a replica with applied index `before` applies the entry `id` with this content.
    ///
    /// # Errors
    /// The entry is not the next one, or another replica applied a different entry at its index.
    pub fn applies(&mut self, before: Index, id: LogId, content: u64) -> Checked {
        if id.index != before.next() {
            return fails(format!("entry {id} is applied after {before}"));
        }
        let recorded = self.entries.get_or_insert(id.index, (id, content));
        if recorded == (id, content) {
            return Ok(());
        }
        fails(format!(
            "{id} is applied where {} was, contents {content:x}, {:x}",
            recorded.0, recorded.1
        ))
    }

    /// Records a replica's state hash at `index`, reached by applying entries or installing a
    /// snapshot.
    ///
    /// # Errors
    /// Another replica had a different hash at that index.
    pub fn has_state(&mut self, index: Index, state: u64) -> Checked {
        let recorded = self.states.get_or_insert(index, state);
        if recorded == state {
            return Ok(());
        }
        fails(format!("two states after {index}"))
    }

    /// Returns the highest index that any replica has applied.
    pub fn highest(&self) -> Index {
        self.entries.last().unwrap_or(Index(0))
    }
}

fn fails(message: String) -> Checked {
    Err(Violation::new("State Machine Safety", message))
}
