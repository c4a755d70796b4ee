//! The read with which a node waits for a replica of a participant.

use kontiki_types::Slot;
use kontiki_values::Reply;

use crate::Access;
use crate::command::framework::declare::{CommandEncoding, Cost, Declared, ReadCommand, command};

pub(crate) const ENCODINGS: [CommandEncoding; 1] = [AwaitResolved::ENCODING];

command! {
    /// Replies once the transactions that are prepared in the owner of `slot` are resolved.
    read 245: AwaitResolved [] { slot: Slot }
}

impl ReadCommand for AwaitResolved {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Ok(Reply::Ok)
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }

    /// Returns a slot, since a read that iterates over slots waits for all locks.
    fn start_slot(&self) -> Option<Slot> {
        Some(self.slot)
    }
}
