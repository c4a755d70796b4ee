//! Retry of a script whose source, or one of whose keys, its group could not obtain.

use kontiki_kv::Reply;
use kontiki_kv::command::Write;
use kontiki_kv::command::scripts::{self, Lacked};
use kontiki_types::Seq;

use super::coordinated::{CoordinatedTxn, TICKETS_PER_TXN};
use crate::connection::pipeline::order::OrderScope;
use crate::connection::{CommandState, Connection, error};
use crate::host::Host;
use crate::types::{Failure, Request, Target};

/// A script in flight.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) write: Write,
    pub(crate) scope: OrderScope,
    pub(crate) seq: Seq,
}

impl Script {
    /// Returns whether a write may fail with missing keys or scripts.
    pub(crate) fn may_need_retry(write: &Write, to: Target) -> bool {
        matches!(to, Target::Slot(_)) && scripts::needs_leader(write)
    }
}

impl Connection {
    /// Handles a script's reply. If keys or scripts were missing, reruns it with them, unless later
    /// commands have been submitted, which must not take effect before it. `is_last` means that no
    /// later command was submitted.
    pub(crate) fn on_script_reply(
        &mut self,
        script: Script,
        is_last: bool,
        ticket: u64,
        reply: Reply,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        match Lacked::read(&reply) {
            None => CommandState::Ready(reply),
            Some(missing) if is_last && self.in_flight.is_idle() => {
                let mut txn = CoordinatedTxn::from_write(script.write, &host.routing_table());
                txn.missing = missing;
                self.queue.set_next_ticket(self.queue.next_ticket().max(ticket + TICKETS_PER_TXN));
                self.begin_txn(Box::new(txn), ticket, host, requests)
            }
            Some(missing) if missing.keys.is_empty() => {
                CommandState::Ready(error(scripts::NO_SCRIPT))
            }
            Some(_) => CommandState::Ready(error(scripts::CROSS_SLOT)),
        }
    }
}

/// Returns the client's reply for a write that is not rerun. A script reports missing keys here if
/// the store was sharded while it was in flight. It had no effect.
pub(crate) fn without_retry(reply: Reply) -> Reply {
    match Lacked::read(&reply) {
        None => reply,
        Some(missing) if missing.keys.is_empty() => error(scripts::NO_SCRIPT),
        Some(_) => error(Failure::NotHere.line()),
    }
}
