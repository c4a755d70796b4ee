//! Per-command accounting for the node's statistics and slow log.
//!
//! A command's latency runs from when it is read until its answer is known, which for a write is
//! after a majority has it on disk. Timestamps come from the driver ([`Connection::set_clock`]).
//! The connection reads the clock itself only for potentially slow commands that it executes
//! locally.
//!
//! Invariant: `arguments` holds the arguments of every held-back or queued command, in order.

use std::collections::VecDeque;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::table::{CommandId, Entry, Flag};
use kontiki_types::Instant;

use crate::connection::{CommandState, Connection, Item, Step};
use crate::host::{ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, Call, Description, Host, SlowCall};

/// Bytes of arguments that a connection retains for its commands in flight. Beyond it, only each
/// command's name and argument count are kept.
const ARGUMENT_LOG_BYTES_MAX: usize = 64 << 10;

/// The accounting record of one command.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommandRecord {
    command: Option<CommandId>,
    began: Instant,
    ended: Instant,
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
    /// Starts the record of a newly read command.
    pub(crate) fn begin(&mut self, args: &[Bytes]) {
        let arguments = self.arguments.end();
        self.arguments.add(args);
        self.current = CommandRecord {
            command: CommandId::of(args),
            began: self.now,
            ended: self.now,
            arguments,
            ..CommandRecord::default()
        };
        self.last = self.current.command;
    }

    /// Returns the current command's table entry, or `None` if it is unknown.
    pub(crate) fn command(&self) -> Option<&'static Entry> {
        self.last.map(CommandId::entry)
    }

    /// Marks the current command as unknown, because its subcommand does not exist.
    pub(crate) fn is_unknown(&mut self) {
        (self.current.command, self.last) = (None, None);
    }

    /// Marks the current command as rejected.
    pub(crate) fn reject(&mut self) {
        self.current.is_rejected = true;
    }

    /// Returns whether the current command, which resulted in `step`, was rejected.
    pub(crate) fn is_refused(&self, step: &Step) -> bool {
        self.current.is_rejected
            || matches!(step, Step::Reply(Reply::Error(line)) if is_refusal(line))
    }

    /// Ends the timing of a command that the connection executed locally.
    pub(crate) fn answered_here(&mut self, host: &dyn Host) {
        let command = self.current.command.map(CommandId::entry);
        if command.is_some_and(|entry| !entry.is(Flag::Fast)) {
            self.now = self.now.max(host.now());
            self.current.ended = self.now;
        }
    }

    /// Takes the current command's record, for its queue item.
    pub(crate) fn take(&mut self) -> CommandRecord {
        let next = CommandRecord { arguments: self.current.arguments, ..CommandRecord::default() };
        std::mem::replace(&mut self.current, next)
    }
}

impl CommandRecord {
    /// Excludes the time spent blocked from the command's latency.
    pub(crate) fn has_waited(&mut self) {
        self.began = self.ended;
    }

    /// Records the current time as the command's completion.
    pub(crate) fn end(&mut self, account: &Accounting) {
        self.ended = account.now;
    }
}

impl Connection {
    /// Sets the time at which the following commands were read, or the following answers arrived.
    pub fn set_clock(&mut self, now: Instant) {
        self.account.now = self.account.now.max(now);
    }

    /// Returns the connection's current time.
    pub fn clock(&self) -> Instant {
        self.account.now
    }

    /// Returns the last command received, or `None` if it was unknown.
    pub fn last_command(&self) -> Option<CommandId> {
        self.account.last
    }

    /// Returns the connection's attributes for `CLIENT LIST`.
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// Tracks the commands queued by `MULTI`, which are counted only when they execute.
    pub(crate) fn follow(&mut self, step: &Step, args: &[Bytes]) {
        let account = &mut self.account;
        if self.transaction.is_some() {
            if matches!(step, Step::Reply(Reply::Simple("QUEUED"))) {
                account.queued.extend(account.current.command.take());
                self.description.queued_bytes += args.iter().map(Bytes::len).sum::<usize>();
            }
        } else if self.description.queued_bytes > 0 {
            self.description.queued_bytes = 0;
            let queued = std::mem::take(&mut account.queued);
            if account.command().is_some_and(|entry| entry.name == "exec") {
                account.current.inner = queued;
            }
        }
    }

    /// Reports a command to the node as its reply leaves the queue.
    pub(crate) fn count(&mut self, item: &Item, host: &dyn Host) {
        match &item.state {
            CommandState::Ready(reply) => self.report(&item.noted, Some(reply), host),
            _ => self.report(&item.noted, None, host),
        }
    }

    /// Reports a command that gets no reply.
    pub(crate) fn count_silent(&mut self, host: &dyn Host) {
        let noted = self.account.take();
        self.report(&noted, None, host);
    }

    fn report(&mut self, noted: &CommandRecord, reply: Option<&Reply>, host: &dyn Host) {
        let micros = micros_between(noted.began, noted.ended);
        let call = |command, reply: Option<&Reply>| {
            let error = match reply {
                Some(Reply::Error(line)) => Some(&line[..]),
                _ => None,
            };
            let is_rejected = noted.is_rejected || error.is_some_and(is_refusal);
            host.record_call(&Call { command, micros, error, is_rejected })
        };
        // Each command in a transaction is charged the latency of the whole transaction.
        if let Some(Reply::Array(replies)) = reply {
            for (command, reply) in noted.inner.iter().zip(replies) {
                call(Some(*command), Some(reply));
            }
        }
        if call(noted.command, reply) {
            host.record_slow_call(SlowCall {
                micros,
                args: self.account.arguments.read(noted.arguments),
                connection: self.id,
                name: self.description.name.clone(),
            });
        }
        let next = self.queue.front().map(|item| item.noted.arguments);
        let held = self.held.is_some().then_some(self.account.current.arguments);
        self.account.arguments.forget(next.or(held));
    }
}

fn micros_between(began: Instant, ended: Instant) -> u64 {
    u64::try_from(ended.since(began).as_micros()).unwrap_or(u64::MAX)
}

fn is(arg: &[u8], word: &[u8]) -> bool {
    arg.eq_ignore_ascii_case(word)
}

/// Returns a command's arguments with passwords and user names redacted.
pub(crate) fn without_secrets(args: &[Bytes]) -> impl Iterator<Item = &[u8]> {
    let is_named = |name: &[u8], sub: &[u8]| {
        is(&args[0], name) && args.get(1).is_some_and(|second| is(second, sub))
    };
    // A malformed request may have its secret in any position, so redact all arguments from this
    // index on.
    let hidden_from = match () {
        () if is(&args[0], b"auth") => 1,
        () if is_named(b"acl", b"setuser") => 2,
        () if is_named(b"acl", b"dryrun") && args.len() > 4 && may_have_secrets(&args[3]) => 4,
        () => usize::MAX,
    };
    let (is_hello, is_config) = (is(&args[0], b"hello"), is_named(b"config", b"set"));
    args.iter().enumerate().map(move |(at, arg)| {
        let follows_auth = || args[at.saturating_sub(2)..at].iter().any(|it| is(it, b"auth"));
        let is_secret = at >= hidden_from
            || is_hello && follows_auth()
            || is_config && at > 2 && is_secret_setting(&args[at - 1]);
        if is_secret { &b"(redacted)"[..] } else { arg }
    })
}

fn may_have_secrets(command: &[u8]) -> bool {
    [&b"acl"[..], b"auth", b"config", b"hello"].iter().any(|name| is(command, name))
}

/// Returns whether a setting holds a credential, such as `requirepass`, `masterauth` or
/// `tls-key-file-pass`. `CONFIG SET` rejects all of these, but a rejected command is logged too.
fn is_secret_setting(name: &[u8]) -> bool {
    let name = &name[..name.len().min(ARGUMENT_BYTES_MAX)];
    let has = |part: &[u8]| name.windows(part.len()).any(|window| is(window, part));
    [&b"pass"[..], b"auth", b"secret", b"token", b"user"].into_iter().any(has)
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
    bytes: VecDeque<u8>,
    /// Logical offset of the first byte in `bytes`.
    start: u64,
}

impl ArgumentLog {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn add(&mut self, args: &[Bytes]) {
        let kept = if args.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { args.len() };
        let kept = if self.bytes.len() > ARGUMENT_LOG_BYTES_MAX { kept.min(1) } else { kept };
        self.number(args.len());
        self.number(kept);
        for arg in without_secrets(args).take(kept) {
            self.number(arg.len());
            self.bytes.extend(&arg[..arg.len().min(ARGUMENT_BYTES_MAX)]);
        }
    }

    fn number(&mut self, number: usize) {
        self.bytes.extend(&u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes());
    }

    /// Decodes the arguments at offset `place`, in slow log format.
    fn read(&self, place: u64) -> Vec<Bytes> {
        let from = usize::try_from(place.saturating_sub(self.start)).unwrap_or(usize::MAX);
        let mut bytes = self.bytes.iter().copied().skip(from);
        let mut number =
            || bytes.by_ref().take(4).fold(0, |sum, byte| sum << 8 | usize::from(byte));
        let (all, kept) = (number(), number());
        let mut args = Vec::with_capacity(kept + 1);
        for _ in 0..kept {
            let length = bytes.by_ref().take(4).fold(0, |sum, byte| sum << 8 | usize::from(byte));
            let mut arg: Vec<u8> = bytes.by_ref().take(length.min(ARGUMENT_BYTES_MAX)).collect();
            if length > ARGUMENT_BYTES_MAX {
                let more = length - ARGUMENT_BYTES_MAX;
                arg.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
            }
            args.push(arg.into());
        }
        if all > kept {
            args.push(format!("... ({} more arguments)", all - kept).into());
        }
        args
    }

    /// Discards everything before offset `place`, or the whole log if it is `None`.
    fn forget(&mut self, place: Option<u64>) {
        let upto = place.unwrap_or_else(|| self.end()).max(self.start);
        let count = usize::try_from(upto - self.start).unwrap_or(usize::MAX).min(self.bytes.len());
        self.bytes.drain(..count);
        self.start += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn arguments_are_shortened_as_in_redis() {
        let mut arguments = ArgumentLog::default();
        let long = format!("set k {}", "x".repeat(200));
        let many = vec!["a"; 40].join(" ");
        let places = ["get k", &long, &many].map(|line| {
            let place = arguments.end();
            arguments.add(&args(line));
            place
        });
        assert_eq!(arguments.read(places[0]), args("get k"));
        let shown = format!("{}... (72 more bytes)", "x".repeat(128));
        assert_eq!(arguments.read(places[1]), [&args("set k")[..], &[shown.into()]].concat());
        let mut shown = vec![Bytes::from_static(b"a"); 31];
        shown.push("... (9 more arguments)".into());
        arguments.forget(Some(places[2]));
        assert_eq!(arguments.read(places[2]), shown);
        arguments.forget(None);
        assert!(arguments.bytes.is_empty());
    }

    #[test]
    fn passwords_are_not_kept() {
        let shown = |line| {
            let mut arguments = ArgumentLog::default();
            arguments.add(&args(line));
            arguments.read(0)
        };
        assert_eq!(shown("AUTH secret"), args("AUTH (redacted)"));
        assert_eq!(
            shown("hello 3 auth u p setname n"),
            args("hello 3 auth (redacted) (redacted) setname n")
        );
        assert_eq!(shown("set auth v"), args("set auth v"));
        assert_eq!(shown("ACL setuser u >p"), args("ACL setuser (redacted) (redacted)"));
        assert_eq!(shown("AUTH a b c"), args("AUTH (redacted) (redacted) (redacted)"));
        assert_eq!(shown("ACL dryrun u AUTH p"), args("ACL dryrun u AUTH (redacted)"));
        assert_eq!(
            shown("config SET maxmemory 1 RequirePass p masterauth p masteruser u timeout 0"),
            args(
                "config SET maxmemory 1 RequirePass (redacted) masterauth (redacted) masteruser (redacted) timeout 0"
            )
        );
        assert_eq!(
            shown("config set tls-key-file-pass p"),
            args("config set tls-key-file-pass (redacted)")
        );
        assert_eq!(shown("config get requirepass port"), args("config get requirepass port"));
        assert_eq!(shown("ACL getuser u"), args("ACL getuser u"));
    }

    #[test]
    fn a_long_pipeline_keeps_little_of_each_command() {
        let mut arguments = ArgumentLog::default();
        let line = format!("set k {}", "x".repeat(1000));
        for _ in 0..1000 {
            arguments.add(&args(&line));
        }
        assert!(arguments.bytes.len() < 2 * ARGUMENT_LOG_BYTES_MAX, "{}", arguments.bytes.len());
        let place = arguments.end();
        arguments.add(&args(&line));
        assert_eq!(arguments.read(place), [&b"set"[..], b"... (2 more arguments)"]);
    }
}
