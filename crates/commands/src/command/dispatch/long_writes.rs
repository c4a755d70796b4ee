//! Cost estimates for writes, from their [access patterns](super::pattern_table).
//!
//! The state machine's driver offloads the long ones to a background thread, where they do not block
//! other groups (`Machine::takes_long` in `kontiki-kv`).

use bytes::Bytes;

use super::pattern_table::{is_bounded_by_request, pattern};
use crate::Access;
use crate::command::framework::access_pattern::{Operand, Pattern};
use crate::command::framework::no_touch::command_tag;
use crate::command::framework::traits::Cost;
use crate::command::run::WriteRun;
use crate::command::{Parsed, Read, Write};

/// An estimate of the work on a key, given the command's pattern on its value.
type Work<'a> = &'a mut dyn FnMut(&Bytes, &dyn Fn(Operand<'_>) -> Pattern) -> usize;

/// A transaction with more commands than this can spend its whole budget on individually small
/// values.
const SHORT_TRANSACTION_MAX: usize = 128;

impl Write {
    /// Returns whether an encoded write may be, or may contain, a long write.
    pub(crate) fn may_take_long(encoded: &[u8]) -> bool {
        !command_tag(encoded).is_some_and(is_bounded_by_request)
            || WriteRun::flags(encoded).is_some_and(|(_, may_be_long)| may_be_long)
    }

    /// Returns whether the write's work is small in any state.
    #[inline]
    pub(crate) fn is_bounded(&self) -> bool {
        matches!(self, Self::Data(command) if pattern(command, true, None).is_bounded())
    }

    /// Like [`Write::effort`], but counts only the parts of the values that the write visits.
    pub fn effort_in(&self, state: &dyn Access) -> usize {
        self.estimate(&mut |key, pattern| work_in(state, key, pattern))
    }

    /// Estimates the bytes of values that the write processes, given each key's size by `weight`.
    /// Returns `usize::MAX` for a long write without keys, which processes the whole keyspace.
    pub fn effort(&self, weight: &mut dyn FnMut(&Bytes) -> usize) -> usize {
        self.estimate(&mut |key, _| weight(key))
    }

    fn estimate(&self, work: Work<'_>) -> usize {
        if let Some(WriteRun { commands, .. }) = self.data() {
            return total_effort(&commands.0, work);
        }
        let mut total = 0usize;
        match self {
            Self::Data(command) if !self.is_bounded() => {
                let mut has_keys = false;
                command.each_key(&mut |key| {
                    has_keys = true;
                    total = total.saturating_add(work(key, &|on| pattern(command, true, Some(on))));
                });
                if !has_keys {
                    return usize::MAX;
                }
            }
            Self::Exec { commands, .. } if commands.len() > SHORT_TRANSACTION_MAX => {
                return usize::MAX;
            }
            Self::Exec { commands, .. } | Self::Transaction { commands, .. } => {
                return total_effort(commands, work);
            }
            Self::TxnV2 { step } => return step.effort(&mut |key| work(key, &|_| Pattern::Whole)),
            _ => {}
        }
        total
    }
}

impl Parsed {
    /// Like [`Write::effort_in`], for a read too.
    pub(crate) fn effort_in(&self, state: &dyn Access) -> usize {
        total_effort(std::slice::from_ref(self), &mut |key, pattern| work_in(state, key, pattern))
    }

    /// Estimates the work of a single command on the values that it reads.
    pub(crate) fn work_in(&self, state: &dyn Access) -> usize {
        let pattern = |on: Option<Operand<'_>>| match self {
            Self::Read(Read::Data(command)) => pattern(command, false, on),
            Self::Write(Write::Data(command)) => pattern(command, true, on),
            _ => Pattern::NONE,
        };
        let mut total = 0usize;
        if !pattern(None).is_bounded() {
            self.each_key(&mut |key| {
                if !matches!(self, Self::Write(Write::Data(command)) if !command.reads(key))
                    && let Some(value) = &state.peek(key)
                {
                    let operand = Operand { key, value, rules: state.rules() };
                    total = total.saturating_add(pattern(Some(operand)).work(value));
                }
            });
        }
        total
    }
}

fn work_in(state: &dyn Access, key: &Bytes, pattern: &dyn Fn(Operand<'_>) -> Pattern) -> usize {
    let Some(value) = &state.peek(key) else { return 0 };
    pattern(Operand { key, value, rules: state.rules() }).work(value)
}

fn total_effort(commands: &[Parsed], work: Work<'_>) -> usize {
    let mut total = 0usize;
    for command in commands {
        match command {
            Parsed::Write(write) => total = total.saturating_add(write.estimate(work)),
            Parsed::Read(read @ Read::Data(command)) if read.long_from() < usize::MAX => {
                let mut bytes = 0usize;
                read.each_key(&mut |key| {
                    bytes = bytes.saturating_add(work(key, &|on| pattern(command, false, Some(on))))
                });
                let is_long = bytes >= read.long_from();
                total = if is_long { usize::MAX } else { total.saturating_add(bytes) };
            }
            Parsed::Read(read) if read.cost() == Cost::Long => return usize::MAX,
            Parsed::Read(_) => {}
        }
    }
    total
}
