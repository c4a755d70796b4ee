//! Reply suppression with `CLIENT REPLY`.
//!
//! As in Redis, the mode in effect when a command finishes determines whether its reply is written.
//! The mode can change inside `EXEC`, in which case only part of the array is written.

use bytes::{Bytes, BytesMut};
use kontiki_resp::{Encoder, Protocol};
use kontiki_values::Reply;

use super::encode;

/// The argument of `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplySwitch {
    On,
    Off,
    Skip,
}

impl ReplySwitch {
    pub(crate) fn from_name(word: &[u8]) -> Option<Self> {
        let words = [(&b"on"[..], Self::On), (b"off", Self::Off), (b"skip", Self::Skip)];
        words
            .into_iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name))
            .map(|(_, switch)| switch)
    }

    /// Parses a `CLIENT REPLY` command. Returns `None` for any other command.
    pub(crate) fn from_command(args: &[Bytes]) -> Option<Self> {
        match args {
            [_, sub, word] if sub.eq_ignore_ascii_case(b"reply") => Self::from_name(word),
            _ => None,
        }
    }
}

/// A connection's reply mode.
#[derive(Debug, Default)]
pub(crate) struct ReplyMode {
    is_off: bool,
    /// Whether the current command's reply is skipped.
    skips: bool,
    skips_next: bool,
    /// The mode changes inside the unanswered `EXEC`, with their positions. No command is accepted
    /// meanwhile.
    switches: Vec<(usize, ReplySwitch)>,
}

impl ReplyMode {
    /// Executes `CLIENT REPLY`. Returns whether the command itself gets a reply.
    pub(crate) fn switch(&mut self, switch: ReplySwitch) -> bool {
        match switch {
            ReplySwitch::On => (self.is_off, self.skips) = (false, false),
            ReplySwitch::Off => self.is_off = true,
            ReplySwitch::Skip => self.skips_next |= !self.is_off,
        }
        switch == ReplySwitch::On
    }

    /// Defers a `CLIENT REPLY` until its `EXEC` is answered.
    pub(crate) fn defer_switch(&mut self, index: usize, switch: ReplySwitch) {
        self.switches.push((index, switch));
    }

    /// Returns whether an `EXEC` that contains `CLIENT REPLY` is unanswered.
    pub(crate) fn has_pending_switches(&self) -> bool {
        !self.switches.is_empty()
    }

    /// Turns replies back on from the next command, for `RESET`.
    pub(crate) fn reset(&mut self) {
        (self.is_off, self.skips_next) = (false, false);
    }

    /// Finishes the current command. Returns whether its reply is suppressed.
    pub(crate) fn finish_command(&mut self) -> bool {
        let is_silent = self.is_silent();
        if !self.has_pending_switches() {
            self.skips = std::mem::take(&mut self.skips_next);
        }
        is_silent
    }

    /// Writes the visible part of an `EXEC` reply, applying the deferred mode changes. As in
    /// Redis, the confirmations of one `SUBSCRIBE` count as one element, and are never suppressed.
    pub(crate) fn write_exec_reply(
        &mut self,
        reply: &Reply,
        confirmations: &[(usize, Bytes)],
        protocol: Protocol,
        out: &mut BytesMut,
    ) {
        let mut switches = std::mem::take(&mut self.switches).into_iter().peekable();
        match reply {
            Reply::Array(replies) => {
                if !self.is_silent() {
                    Encoder::new(out, protocol).array(replies.len());
                }
                for (index, reply) in replies.iter().enumerate() {
                    let switch = switches.next_if(|(position, _)| *position == index);
                    let has_reply = switch.is_none_or(|(_, switch)| self.switch(switch));
                    if let Ok(found) = confirmations.binary_search_by_key(&index, |it| it.0) {
                        out.extend_from_slice(&confirmations[found].1);
                    } else if has_reply && !self.is_silent() {
                        encode::reply(reply, protocol, out);
                    }
                }
            }
            // The transaction was not executed.
            _ if self.is_silent() => {}
            reply => encode::reply(reply, protocol, out),
        }
        self.finish_command();
    }

    fn is_silent(&self) -> bool {
        self.is_off || self.skips
    }
}
