//! The reads with which a node waits for its replicas to catch up.

use kontiki_types::Slot;
use kontiki_values::Reply;

use crate::Access;
use crate::command::framework::declare::{CommandEncoding, Cost, Declared, ReadCommand, command};

pub(crate) const ENCODINGS: [CommandEncoding; 2] =
    [AwaitResolved::ENCODING, AwaitInvalidations::ENCODING];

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

command! {
    /// Asks the gateway to reply once it has invalidated the keys of all acknowledged writes. No
    /// group executes it.
    read 183: AwaitInvalidations [] {}
}

impl ReadCommand for AwaitInvalidations {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Ok(Reply::Ok)
    }
}
