//! The `MONITOR` command.
//!
//! A command is reported when it is accepted, and a transaction's commands once it has taken
//! effect. Nothing is formatted or buffered while there is no monitor.

use std::io::Write;

use bytes::Bytes;
use kontiki_commands::table::{Entry, Flag};
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::redact_secrets;
use crate::connection::queue::item::{CommandState, QueueItem};
use crate::connection::side_effects::{DeferredAction, MonitorLine};
use crate::connection::step::DispatchStep;
use crate::host::Monitoring;

/// Formats a command's arguments for `MONITOR`: each quoted and preceded by a space, with secrets
/// redacted.
pub fn quoted(args: &[Bytes]) -> Vec<u8> {
    let mut line = Vec::new();
    for arg in redact_secrets(args) {
        line.extend_from_slice(b" \"");
        for &byte in arg {
            match byte {
                b'\\' | b'"' => line.extend([b'\\', byte]),
                b'\n' => line.extend(b"\\n"),
                b'\r' => line.extend(b"\\r"),
                b'\t' => line.extend(b"\\t"),
                0x07 => line.extend(b"\\a"),
                0x08 => line.extend(b"\\b"),
                b' '..=b'~' => line.push(byte),
                // Writing to memory cannot fail.
                _ => drop(write!(line, "\\x{byte:02x}")),
            }
        }
        line.push(b'"');
    }
    line
}

/// Returns whether a command accesses keys or publishes, which Redis forbids to a monitor.
pub(crate) fn accesses_keys(entry: &Entry) -> bool {
    entry.is(Flag::Write)
        || entry.is(Flag::Readonly)
        || ["publish", "spublish"].contains(&entry.name)
}

impl Connection {
    pub(crate) fn monitor(&mut self) -> DispatchStep {
        if std::mem::replace(&mut self.client.description_mut().is_monitor, true) {
            return DispatchStep::Silent;
        }
        DispatchStep::Deferred(DeferredAction::Monitor)
    }

    /// Reports the current command, which resulted in `step`, or buffers it until its transaction
    /// executes.
    pub(crate) fn feed_monitors(
        &mut self,
        args: &[Bytes],
        step: &DispatchStep,
        host: &dyn Monitoring,
    ) {
        if self.accounting.is_rejected(step) {
            return self.multi.clear_monitor_lines();
        }
        let entry = self.accounting.command().filter(|entry| !entry.is(Flag::Admin));
        let Some(entry) = entry else { return };
        let line = MonitorLine { database: self.client.database(), quoted_args: quoted(args) };
        if let Some(line) = self.multi.buffer_monitor_line(entry, line) {
            host.feed_monitors(self.client.id(), line.database, &line.quoted_args);
        }
    }

    /// Reports an answered `EXEC`, with its commands if it took effect.
    pub(crate) fn feed_monitors_exec(&self, item: &QueueItem, host: &dyn Monitoring) {
        let Some(lines) = item.effects.as_ref().map(|it| &it.monitor_lines) else { return };
        let is_executed = matches!(&item.state, CommandState::Ready(Reply::Array(_)));
        let start = if is_executed { 0 } else { lines.len().saturating_sub(1) };
        for MonitorLine { database, quoted_args } in &lines[start..] {
            host.feed_monitors(self.client.id(), *database, quoted_args);
        }
    }
}
