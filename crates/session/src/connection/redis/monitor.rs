//! The `MONITOR` command.
//!
//! A command is reported when it is accepted, and a transaction's commands once it has taken
//! effect. Nothing is formatted or buffered while there is no monitor.

use std::io::Write;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::table::{Entry, Flag};

use crate::connection::accounting::without_secrets;
use crate::connection::pubsub::subscriber::DeferredAction;
use crate::connection::{CommandState, Connection, Item, Step};
use crate::host::Host;

/// A command formatted for monitors.
#[derive(Debug)]
pub(crate) struct MonitorLine {
    database: u8,
    pub(crate) words: Vec<u8>,
}

/// Formats a command's arguments for `MONITOR`: each quoted and preceded by a space, with secrets
/// redacted.
pub fn quoted(args: &[Bytes]) -> Vec<u8> {
    let mut words = Vec::new();
    for arg in without_secrets(args) {
        words.extend_from_slice(b" \"");
        for &byte in arg {
            match byte {
                b'\\' | b'"' => words.extend([b'\\', byte]),
                b'\n' => words.extend(b"\\n"),
                b'\r' => words.extend(b"\\r"),
                b'\t' => words.extend(b"\\t"),
                0x07 => words.extend(b"\\a"),
                0x08 => words.extend(b"\\b"),
                b' '..=b'~' => words.push(byte),
                // Writing to memory cannot fail.
                _ => drop(write!(words, "\\x{byte:02x}")),
            }
        }
        words.push(b'"');
    }
    words
}

/// Returns whether a command accesses keys or publishes, which Redis forbids to a monitor.
pub(crate) fn is_of_keys(entry: &Entry) -> bool {
    entry.is(Flag::Write)
        || entry.is(Flag::Readonly)
        || ["publish", "spublish"].contains(&entry.name)
}

impl Connection {
    pub(crate) fn monitor(&mut self) -> Step {
        if std::mem::replace(&mut self.description.is_monitor, true) {
            return Step::Silent;
        }
        Step::Turn(DeferredAction::Monitor)
    }

    /// Reports the current command, which resulted in `step`, or buffers it until its transaction
    /// executes.
    pub(crate) fn show(&mut self, args: &[Bytes], step: &Step, host: &dyn Host) {
        if self.account.is_refused(step) {
            return self.seen.clear();
        }
        let entry = self.account.command().filter(|entry| !entry.is(Flag::Admin));
        let Some(entry) = entry else { return };
        let seen = MonitorLine { database: self.database, words: quoted(args) };
        match &mut self.transaction {
            Some(transaction) if entry.name != "multi" => transaction.seen.push(seen),
            _ if entry.name == "exec" => self.seen.push(seen),
            _ => host.feed_monitors(self.id, seen.database, &seen.words),
        }
    }

    /// Reports an answered `EXEC`, with its commands if it took effect.
    pub(crate) fn show_exec(&self, item: &Item, host: &dyn Host) {
        let is_executed = matches!(&item.state, CommandState::Ready(Reply::Array(_)));
        let begin = if is_executed { 0 } else { item.seen.len().saturating_sub(1) };
        for MonitorLine { database, words } in &item.seen[begin..] {
            host.feed_monitors(self.id, *database, words);
        }
    }
}
