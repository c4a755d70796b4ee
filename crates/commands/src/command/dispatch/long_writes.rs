//! Cost estimates for long writes, which process the entire values of their keys.
//!
//! `command!` marks these writes as `long`. The state machine's driver can offload them to a
//! background thread, where they do not block other groups (`Machine::takes_long` in `kontiki-kv`).

use bytes::Bytes;

use crate::command::framework::no_touch::command_tag;
use crate::command::framework::traits::Cost;
use crate::command::run::WriteRun;
use crate::command::table::tags;
use crate::command::{Parsed, Write};
use crate::legacy_v2::TxnStep;

/// The tags of EXEC and of native transactions.
const TRANSACTION_TAGS: [u8; 2] = [20, 21];

/// A transaction with more commands than this can spend its whole budget on individually small
/// values.
const SHORT_TRANSACTION_MAX: usize = 128;

impl Write {
    /// Returns whether an encoded write may be, or may contain, a long write.
    pub(crate) fn may_take_long(encoded: &[u8]) -> bool {
        command_tag(encoded)
            .is_some_and(|tag| tags::is_long(tag) || TRANSACTION_TAGS.contains(&tag))
            || TxnStep::is_encoded_decision(encoded)
            || TxnStep::is_encoded_prepare(encoded)
            || Self::is_txn_step(encoded)
            || WriteRun::flags(encoded).is_some_and(|(_, may_be_long)| may_be_long)
    }

    /// Estimates the bytes of values that the write processes, given each key's size by `weight`.
    /// Returns `usize::MAX` for a long write without keys, which processes the whole keyspace.
    pub fn effort(&self, weight: &mut dyn FnMut(&Bytes) -> usize) -> usize {
        if let Some(WriteRun { commands, .. }) = self.data() {
            return total_effort(&commands.0, weight);
        }
        let mut total = 0usize;
        match self {
            Self::Data(command) if command.is_long() => {
                let mut has_keys = false;
                command.each_key(&mut |key| {
                    has_keys = true;
                    total = total.saturating_add(weight(key));
                });
                if !has_keys {
                    return usize::MAX;
                }
            }
            Self::Exec { commands, .. } if commands.len() > SHORT_TRANSACTION_MAX => {
                return usize::MAX;
            }
            Self::Exec { commands, .. } | Self::Transaction { commands, .. } => {
                return total_effort(commands, weight);
            }
            Self::Joint { step } => return step.effort(weight),
            _ => {}
        }
        total
    }
}

fn total_effort(commands: &[Parsed], weight: &mut dyn FnMut(&Bytes) -> usize) -> usize {
    let mut total = 0usize;
    for command in commands {
        match command {
            Parsed::Write(write) => total = total.saturating_add(write.effort(weight)),
            Parsed::Read(read) if read.long_from() < usize::MAX => {
                let mut bytes = 0usize;
                read.each_key(&mut |key| bytes = bytes.saturating_add(weight(key)));
                let is_long = bytes >= read.long_from();
                total = if is_long { usize::MAX } else { total.saturating_add(bytes) };
            }
            Parsed::Read(read) if read.cost() == Cost::Long => return usize::MAX,
            Parsed::Read(_) => {}
        }
    }
    total
}
