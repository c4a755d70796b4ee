//! Per-command accounting for the node's statistics and slow log.
//!
//! A command's latency runs from when it is read until its answer is known, which for a write is
//! after a majority has it on disk. Timestamps come from the driver
//! ([`set_clock`](super::Connection::set_clock)). The connection reads the clock itself only for
//! potentially slow commands that it executes locally.
//!
//! Invariant: `arguments` holds the arguments of every queued command, in order.

use bytes::{Buf, Bytes};
use kontiki_commands::table::{CommandId, Entry, Flag};
use kontiki_types::Instant;
use kontiki_values::Reply;

use super::args::redact_secrets;
use super::client::ClientState;
use super::step::DispatchStep;
use crate::host::{ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, Call, Clock, SlowCall, Telemetry};

/// Bytes of arguments that a connection retains for its commands in flight. Beyond it, only each
/// command's name and argument count are kept.
const ARGUMENT_LOG_BYTES_MAX: usize = 64 << 10;

/// The accounting record of one command.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommandRecord {
    command: Option<CommandId>,
    start: Instant,
    end: Instant,
    is_rejected: bool,
    /// Offset of its arguments in the argument log.
    arguments: u64,
    /// The transaction's commands, if this is an `EXEC`.
    inner: Vec<CommandId>,
}

/// The accounting state of a connection.
#[derive(Debug, Default)]
pub(crate) struct Accounting {
    now: Instant,
    current: CommandRecord,
    /// The last command that was read.
    last: Option<CommandId>,
    /// The commands queued in the open transaction.
    queued: Vec<CommandId>,
    arguments: ArgumentLog,
}

impl Accounting {
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    /// Advances the clock. It never goes back.
    pub(crate) fn set_now(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Starts the record of a newly read command.
    pub(crate) fn begin(&mut self, args: &[Bytes]) {
        let arguments = self.arguments.end();
        let command = CommandId::of(args);
        match command.is_some_and(|id| !id.entry().key_specs.is_empty()) {
            // No command with keys takes a password.
            true => self.arguments.push_redacted(args.len(), args.iter().map(|arg| &arg[..])),
            false => self.arguments.push(args),
        }
        self.current = CommandRecord {
            command,
            start: self.now,
            end: self.now,
            arguments,
            ..CommandRecord::default()
        };
        self.last = self.current.command;
    }

    /// Returns the current command's table entry, or `None` if it is unknown.
    pub(crate) fn command(&self) -> Option<&'static Entry> {
        self.last.map(CommandId::entry)
    }

    pub(crate) fn command_id(&self) -> Option<CommandId> {
        self.last
    }

    pub(crate) fn is_exec(&self) -> bool {
        self.command().is_some_and(|entry| entry.name == "exec")
    }

    /// Marks the current command as unknown, because its subcommand does not exist.
    pub(crate) fn mark_unknown(&mut self) {
        (self.current.command, self.last) = (None, None);
    }

    /// Marks the current command as rejected.
    pub(crate) fn mark_rejected(&mut self) {
        self.current.is_rejected = true;
    }

    /// Returns whether the current command, which resulted in `step`, was rejected.
    pub(crate) fn is_rejected(&self, step: &DispatchStep) -> bool {
        self.current.is_rejected
            || matches!(step, DispatchStep::Reply(Reply::Error(line)) if is_refusal(line))
    }

    /// Ends the timing of a command that the connection executed locally.
    pub(crate) fn end_local(&mut self, clock: &dyn Clock) {
        let command = self.current.command.map(CommandId::entry);
        if command.is_some_and(|entry| !entry.is(Flag::Fast)) {
            self.set_now(clock.now());
            self.current.end = self.now;
        }
    }

    /// Takes the current command's record, for its queue item.
    #[inline]
    pub(crate) fn take(&mut self) -> CommandRecord {
        let next = CommandRecord { arguments: self.current.arguments, ..CommandRecord::default() };
        std::mem::replace(&mut self.current, next)
    }

    /// Defers counting the current command, which `MULTI` has queued, until it executes.
    pub(crate) fn defer_to_exec(&mut self) {
        self.queued.extend(self.current.command.take());
    }

    /// Attributes the queued commands to the current command if it is `EXEC`, or else drops them.
    pub(crate) fn end_transaction(&mut self) {
        let queued = std::mem::take(&mut self.queued);
        if self.is_exec() {
            self.current.inner = queued;
        }
    }

    /// Reports a finished command to the node's statistics and slow log.
    pub(crate) fn report(
        &self,
        record: &CommandRecord,
        reply: Option<&Reply>,
        client: &ClientState,
        telemetry: &dyn Telemetry,
    ) {
        let micros = micros_between(record.start, record.end);
        let call = |command, reply: Option<&Reply>| {
            let error = match reply {
                Some(Reply::Error(line)) => Some(&line[..]),
                _ => None,
            };
            let is_rejected = record.is_rejected || error.is_some_and(is_refusal);
            telemetry.record_call(&Call { command, micros, error, is_rejected })
        };
        // Each command in a transaction is charged the latency of the whole transaction.
        if let Some(Reply::Array(replies)) = reply {
            for (command, reply) in record.inner.iter().zip(replies) {
                call(Some(*command), Some(reply));
            }
        }
        if call(record.command, reply) {
            self.report_slow(record, client, telemetry);
        }
    }

    /// Reports commands that have finished at the same time. Consecutive successful calls of one
    /// command with the same latency are counted in one step.
    pub(crate) fn report_run<'a>(
        &self,
        mut commands: impl Iterator<Item = (&'a CommandRecord, &'a Reply)> + Clone,
        client: &ClientState,
        telemetry: &dyn Telemetry,
    ) {
        while let Some((first, reply)) = commands.clone().next() {
            let is_alike = |(record, reply): &(&CommandRecord, &Reply)| {
                (record.command, record.start) == (first.command, first.start)
                    && !record.is_rejected
                    && record.inner.is_empty()
                    && !matches!(reply, Reply::Error(_))
            };
            let count = commands.clone().take_while(is_alike).count().max(1);
            let micros = micros_between(first.start, first.end);
            let call = Call { command: first.command, micros, error: None, is_rejected: false };
            if count == 1 {
                self.report(first, Some(reply), client, telemetry);
            } else if telemetry.record_calls(&call, count) {
                for (record, _) in commands.clone().take(count) {
                    self.report_slow(record, client, telemetry);
                }
            }
            commands.nth(count - 1);
        }
    }

    fn report_slow(&self, record: &CommandRecord, client: &ClientState, telemetry: &dyn Telemetry) {
        telemetry.record_slow_call(SlowCall {
            micros: micros_between(record.start, record.end),
            args: self.arguments.read(record.arguments),
            connection: client.id(),
            name: client.description().name.clone(),
        });
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.arguments.bytes.shrink_to_fit();
    }

    /// Discards the arguments of reported commands. `oldest` is the first queued command's record.
    pub(crate) fn trim_arguments(&mut self, oldest: Option<&CommandRecord>) {
        self.arguments.trim(oldest.map(|record| record.arguments));
    }
}

impl CommandRecord {
    /// Excludes the time spent blocked from the command's latency.
    pub(crate) fn exclude_wait(&mut self) {
        self.start = self.end;
    }

    /// Returns the time since the command was read.
    pub(crate) fn elapsed(&self, now: Instant) -> std::time::Duration {
        now.since(self.start)
    }

    /// Records the current time as the command's completion.
    pub(crate) fn end(&mut self, now: Instant) {
        self.end = now;
    }
}

fn micros_between(start: Instant, end: Instant) -> u64 {
    end.0.saturating_sub(start.0)
}

/// Returns whether an error means that the command was not executed.
fn is_refusal(error: &[u8]) -> bool {
    const CODES: [&[u8]; 7] = [
        b"CLUSTERDOWN ",
        b"CROSSSLOT ",
        b"MISCONF ",
        b"MOVED ",
        b"NOAUTH ",
        b"NOPERM ",
        b"TRYAGAIN ",
    ];
    CODES.iter().any(|code| error.starts_with(code))
}

/// A FIFO log of truncated command arguments. Each command is encoded as its argument count and the
/// number of arguments kept, followed by the full length and the leading bytes of each kept
/// argument.
#[derive(Debug, Default)]
struct ArgumentLog {
    bytes: Vec<u8>,
    /// The number of discarded bytes at the start of `bytes`, at most half of them.
    trimmed: usize,
    /// Logical offset of the first byte in `bytes`.
    start: u64,
}

impl ArgumentLog {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    #[inline(never)]
    fn push(&mut self, args: &[Bytes]) {
        self.push_redacted(args.len(), redact_secrets(args));
    }

    fn push_redacted<'a>(&mut self, count: usize, args: impl Iterator<Item = &'a [u8]>) {
        let kept = if count > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { count };
        let kept = if self.bytes.len() - self.trimmed > ARGUMENT_LOG_BYTES_MAX {
            kept.min(1)
        } else {
            kept
        };
        self.push_number(count);
        self.push_number(kept);
        for arg in args.take(kept) {
            self.push_number(arg.len());
            self.bytes.extend_from_slice(&arg[..arg.len().min(ARGUMENT_BYTES_MAX)]);
        }
    }

    #[inline]
    fn push_number(&mut self, number: usize) {
        self.bytes.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
    }

    /// Decodes the arguments at offset `offset`, in slow log format.
    fn read(&self, offset: u64) -> Vec<Bytes> {
        let from = usize::try_from(offset.saturating_sub(self.start)).unwrap_or(usize::MAX);
        let mut bytes = self.bytes.get(from..).unwrap_or_default();
        let number = |bytes: &mut &[u8]| bytes.try_get_u32_le().unwrap_or(0) as usize;
        let (total, kept) = (number(&mut bytes), number(&mut bytes));
        let mut args = Vec::with_capacity(kept + 1);
        for _ in 0..kept {
            let length = number(&mut bytes);
            let arg = bytes.split_off(..length.min(ARGUMENT_BYTES_MAX)).unwrap_or_default();
            args.push(match length - arg.len() {
                0 => Bytes::copy_from_slice(arg),
                omitted => [arg, format!("... ({omitted} more bytes)").as_bytes()].concat().into(),
            });
        }
        if total > kept {
            args.push(format!("... ({} more arguments)", total - kept).into());
        }
        args
    }

    /// Discards everything before offset `offset`, or the whole log if it is `None`.
    fn trim(&mut self, offset: Option<u64>) {
        let end_offset = offset.unwrap_or_else(|| self.end()).max(self.start);
        let count =
            usize::try_from(end_offset - self.start).unwrap_or(usize::MAX).min(self.bytes.len());
        self.trimmed = self.trimmed.max(count);
        if 2 * self.trimmed >= self.bytes.len() {
            self.bytes.drain(..self.trimmed);
            self.start += std::mem::take(&mut self.trimmed) as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn truncates_arguments_like_redis() {
        let mut arguments = ArgumentLog::default();
        let long = format!("set k {}", "x".repeat(200));
        let many = vec!["a"; 40].join(" ");
        let offsets = ["get k", &long, &many].map(|line| {
            let offset = arguments.end();
            arguments.push(&args(line));
            offset
        });
        assert_eq!(arguments.read(offsets[0]), args("get k"));
        let expected = format!("{}... (72 more bytes)", "x".repeat(128));
        assert_eq!(arguments.read(offsets[1]), [&args("set k")[..], &[expected.into()]].concat());
        let mut expected = vec![Bytes::from_static(b"a"); 31];
        expected.push("... (9 more arguments)".into());
        arguments.trim(Some(offsets[2]));
        assert_eq!(arguments.read(offsets[2]), expected);
        arguments.trim(None);
        assert!(arguments.bytes.is_empty());
    }

    #[test]
    fn redacts_passwords() {
        let logged = |line| {
            let mut arguments = ArgumentLog::default();
            arguments.push(&args(line));
            arguments.read(0)
        };
        assert_eq!(logged("AUTH secret"), args("AUTH (redacted)"));
        assert_eq!(
            logged("hello 3 auth u p setname n"),
            args("hello 3 auth (redacted) (redacted) setname n")
        );
        assert_eq!(logged("set auth v"), args("set auth v"));
        assert_eq!(logged("ACL setuser u >p"), args("ACL setuser (redacted) (redacted)"));
        assert_eq!(logged("AUTH a b c"), args("AUTH (redacted) (redacted) (redacted)"));
        assert_eq!(logged("ACL dryrun u AUTH p"), args("ACL dryrun u AUTH (redacted)"));
        assert_eq!(
            logged("config SET maxmemory 1 RequirePass p masterauth p masteruser u timeout 0"),
            args(
                "config SET maxmemory 1 RequirePass (redacted) masterauth (redacted) masteruser (redacted) timeout 0"
            )
        );
        assert_eq!(
            logged("config set tls-key-file-pass p"),
            args("config set tls-key-file-pass (redacted)")
        );
        assert_eq!(logged("config get requirepass port"), args("config get requirepass port"));
        assert_eq!(logged("ACL getuser u"), args("ACL getuser u"));
    }

    #[test]
    fn long_pipeline_keeps_only_command_names() {
        let mut arguments = ArgumentLog::default();
        let line = format!("set k {}", "x".repeat(1000));
        for _ in 0..1000 {
            arguments.push(&args(&line));
        }
        assert!(arguments.bytes.len() < 2 * ARGUMENT_LOG_BYTES_MAX, "{}", arguments.bytes.len());
        let offset = arguments.end();
        arguments.push(&args(&line));
        assert_eq!(arguments.read(offset), [&b"set"[..], b"... (2 more arguments)"]);
    }
}
