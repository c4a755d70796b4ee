//! The effect of a write on the elements that blocked clients wait for.

use bytes::Bytes;

use crate::command::framework::declare::Declared;
use crate::command::generic::dump::Restore;
use crate::command::generic::expiry::Persist;
use crate::command::generic::keys::{Move, Rename};
use crate::command::run::WriteRun;
use crate::command::scripting::scripts::{ExecScripts, needs_leader};
use crate::command::txn::writes::Assign;
use crate::command::types::lists::{LMove, Push};
use crate::command::types::sorted_sets::add::ZAdd;
use crate::command::types::streams::{XAck, XAdd, XAddWithPolicy};
use crate::command::{Parsed, Write};

/// A command's use of a list, sorted set or stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueUse {
    /// It adds elements, like `RPUSH`.
    Push,
    /// It reads or removes elements, like `LLEN` and `LPOP`.
    Take,
    /// It may both remove and add elements, like `RENAME`.
    Replace,
}

impl Write {
    /// Calls `visit` with each key of each command, in request order. A script counts as taking from
    /// its declared keys, since only its effects show what it adds.
    pub fn each_queue_use<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes, QueueUse)) {
        let run = self.data().map(|run: &WriteRun| &run.commands.0);
        if let (Self::Exec { commands, .. } | Self::Transaction { commands, .. }, _, _)
        | (_, Some(ExecScripts { commands, .. }), _)
        | (_, _, Some(commands)) = (self, self.data(), run)
        {
            for command in commands {
                match command {
                    Parsed::Read(read) => read.each_key(&mut |key| visit(key, QueueUse::Take)),
                    Parsed::Write(write) => write.each_queue_use(visit),
                }
            }
        } else if let Some(LMove { from, to, .. }) = self.data() {
            visit(from, QueueUse::Take);
            visit(to, QueueUse::Push);
        } else if let Some(queue_use) = self.queue_use() {
            self.each_key(&mut |key| visit(key, queue_use));
        }
    }

    /// Returns `false` if the write certainly neither pushes elements nor stores a collection.
    #[inline]
    pub fn may_push(&self) -> bool {
        const TAGS: [u8; 8] = [
            Push::ENCODING.tag,
            ZAdd::ENCODING.tag,
            XAdd::ENCODING.tag,
            XAddWithPolicy::ENCODING.tag,
            LMove::ENCODING.tag,
            Restore::ENCODING.tag,
            ExecScripts::ENCODING.tag,
            WriteRun::ENCODING.tag,
        ];
        let Self::Data(command) = self else { return true };
        command.is_long() || TAGS.contains(&command.tag()) || needs_leader(self)
    }

    fn queue_use(&self) -> Option<QueueUse> {
        if self.is::<XAck>() || self.is::<Persist>() || self.is_bound_to_group() {
            return None;
        }
        let moves_value = || self.is::<Rename>() || self.is::<Move>() || self.is::<Assign>();
        let is_xadd = || self.is::<XAdd>() || self.is::<XAddWithPolicy>();
        Some(if self.is::<Push>() || self.is::<ZAdd>() || is_xadd() {
            QueueUse::Push
        } else if self.needs_memory() && !needs_leader(self) || moves_value() {
            QueueUse::Replace
        } else {
            QueueUse::Take
        })
    }

    fn is<C: 'static>(&self) -> bool {
        matches!(self, Self::Data(command) if command.is::<C>())
    }
}
