//! Reads that go through the log, behind their connection's unanswered writes on the same slot.
//!
//! Such a read must see those writes, and none of the client's later ones. It could wait for the
//! writes and then for a read index, while the next write waits for it. A pipeline that alternates
//! writes and reads on one key would then take two consensus rounds per pair. Instead, the read is
//! logged as a one-command transaction that references the previous write, and the next write
//! references the read.
//!
//! The read is linearizable because its entry is appended after it arrived. It must not be answered
//! from the state at the previous write instead: that entry may be older than the read, and another
//! client's later write may have been acknowledged before the read was sent.
//!
//! An entry's reply is stored in its completion record until the client has received it, which is
//! cheap only for small replies. Reads are therefore logged only while recent replies were small,
//! and only a few at first.

use kontiki_kv::Reply;
use kontiki_kv::command::{Cost, Parsed, Read, Write};

use super::order::{InFlight, OrderScope};
use crate::types::{Answer, Failure};

/// Reply size above which subsequent reads wait instead of being logged.
const SMALL_BYTES: usize = 4 << 10;

/// Initial limit on logged reads in flight.
const LIMIT_INITIAL: usize = 16;

/// Maximum value of that limit.
const LIMIT_MAX: usize = 1 << 16;

/// The adaptive limit on a connection's logged reads in flight.
#[derive(Debug)]
pub(crate) struct LoggedReads {
    in_flight: usize,
    limit: usize,
}

impl Default for LoggedReads {
    fn default() -> Self {
        Self { in_flight: 0, limit: LIMIT_INITIAL }
    }
}

impl LoggedReads {
    /// Returns whether a read should go through the log now.
    pub(crate) fn should_log(&self, read: &Read, scope: OrderScope, commands: &InFlight) -> bool {
        self.in_flight < self.limit && read.cost() == Cost::Lookup && commands.may_follow(scope)
    }

    pub(crate) fn begin(&mut self) {
        self.in_flight += 1;
    }

    /// Completes a logged read. Returns its answer, or `None` if it must be retried as an ordinary
    /// read.
    pub(crate) fn end(&mut self, answer: Answer) -> Option<Answer> {
        self.in_flight = self.in_flight.saturating_sub(1);
        Some(match answer {
            Answer::Reply(Reply::Array(mut replies)) if replies.len() == 1 => {
                Answer::Reply(replies.pop()?)
            }
            Answer::Reply(reply) => Answer::Reply(reply),
            // The log accepts no entries at the moment, but the state can still be read.
            Answer::Failed(
                Failure::StorageFull
                | Failure::OutOfMemory
                | Failure::Overloaded
                | Failure::TooLarge,
            ) => {
                self.limit = 0;
                return None;
            }
            // A read has no effect, whatever became of its entry.
            Answer::Failed(Failure::Unknown) => Answer::Failed(Failure::Unavailable),
            Answer::Failed(failure) => Answer::Failed(failure),
        })
    }

    /// Adapts the limit to the size of a read's reply.
    pub(crate) fn adapt_limit(&mut self, answer: &Answer) {
        let Answer::Reply(reply) = answer else { return };
        self.limit = if value_bytes(reply) <= SMALL_BYTES {
            (2 * self.limit).clamp(1, LIMIT_MAX)
        } else {
            0
        };
    }
}

/// Wraps a read in a one-command transaction.
pub(crate) fn wrap_in_exec(read: Read) -> Write {
    Write::Exec { watched: Vec::new(), commands: vec![Parsed::Read(read)] }
}

fn value_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Array(replies) => replies.iter().map(value_bytes).sum(),
        _ => 0,
    }
}
