//! The choice of a backlog's next run.

use std::collections::vec_deque::Iter;

use kontiki_commands::command::functions::{accesses_system_key, libraries_of};
use kontiki_commands::command::scripts::{self, Eval};
use kontiki_commands::command::{Parsed, Spread, run};
use kontiki_types::Slot;

use super::RequestPlanner;
use super::coordinator::Participants;
use crate::connection::args::{has_key_patterns, is_whole_keyspace};
use crate::connection::data_command::{DataCommand, SlotOwner, transaction};

/// The most bytes of arguments in a run.
pub(crate) const RUN_BYTES_MAX: usize = 1 << 20;

/// The number of consecutive single-group runs that are no slower than one two-phase commit.
const PIECES_MAX: usize = 2;

/// The number of leading reads that are worth a round of their own, to stay out of the log.
const UNLOGGED_READS_MIN: usize = 32;

/// The next request, with the number of commands that it takes from the backlog.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RunPlan {
    /// The first command, as if it were not pipelined.
    Alone,
    Reads(usize),
    /// One write, whose completion record is in this slot.
    Logged(usize, Slot),
}

/// The way to execute reads at the front of the backlog, as earlier runs suggest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReadPath {
    #[default]
    Any,
    /// Neither the log nor a read round: one of these has ended a run at them, because they are large
    /// or must wait.
    Direct,
    /// Their keys change too often to be read without locks.
    Logged,
}

impl RequestPlanner<'_> {
    /// Returns whether a command may be part of a run. `slot` is its [`Parsed::slot`].
    pub(crate) fn admits(&self, command: &Parsed, slot: Option<Slot>) -> bool {
        let is_sharded = self.routing.is_sharded();
        let names_its_keys = |command: &Parsed| {
            !is_whole_keyspace(command)
                && !accesses_system_key(command)
                && !has_key_patterns(command)
        };
        let is_routable = slot.is_some()
            || match command.keys().is_empty() {
                true => command.data::<Eval>().is_some(),
                false => self.may_span || !is_sharded,
            };
        let Parsed::Write(write) = command else { return is_routable && names_its_keys(command) };
        // The gateway must fetch the libraries of function calls first.
        if !is_routable
            || is_sharded && scripts::needs_leader(write) && libraries_of(write).is_some()
        {
            return false;
        }
        transaction(write).unwrap_or(std::slice::from_ref(command)).iter().all(names_its_keys)
    }

    /// Plans the next run, which takes a prefix of `commands`.
    pub(crate) fn run(&self, commands: Iter<'_, DataCommand>, path: ReadPath) -> RunPlan {
        let (mut bytes, mut weight, bytes_max) = (0, 0, RUN_BYTES_MAX.min(self.entry_bytes / 4));
        let fits = |waiting: &&DataCommand| {
            (bytes, weight) = (bytes + waiting.bytes, weight + waiting.weight);
            waiting.may_join_run && bytes <= bytes_max && weight <= run::WEIGHT_MAX
        };
        let length = commands.clone().take_while(fits).count();
        if length < 2 || !self.has_runs() {
            return RunPlan::Alone;
        }
        let commands = commands.take(length);
        let reads = commands.clone().take_while(|waiting| waiting.is_read()).count();
        let unlogged_min = match path {
            ReadPath::Any => UNLOGGED_READS_MIN.min(length),
            ReadPath::Direct => 1,
            ReadPath::Logged => usize::MAX,
        };
        let loggable = commands.take_while(|waiting| run::may_be_logged(&waiting.command));
        let plan = match (reads < unlogged_min).then(|| self.logged(loggable)).flatten() {
            Some((length, slot, spans)) if length > reads || spans && path == ReadPath::Logged => {
                RunPlan::Logged(length, slot)
            }
            _ => RunPlan::Reads(reads),
        };
        match plan {
            RunPlan::Reads(..2) | RunPlan::Logged(..2, _) => RunPlan::Alone,
            plan => plan,
        }
    }

    /// Returns whether a command that joins no others is a run of one read. That is the case for a
    /// command such as `MGET` on several slots, until a skip or conflicts leave it to a snapshot read.
    #[inline]
    pub(crate) fn is_run_of_one(&self, waiting: &DataCommand, path: ReadPath) -> bool {
        waiting.may_be_split()
            && self.routing.is_sharded()
            && self.has_runs()
            && path == ReadPath::Any
            && waiting.may_join_run
            && waiting.weight <= run::WEIGHT_MAX
            && waiting.bytes <= RUN_BYTES_MAX
            && matches!(waiting.command.spread(), Spread::BySlot { .. })
    }

    /// Returns whether the connection can receive the replies of a run. If not, its commands are
    /// sent one by one.
    pub(crate) fn has_runs(&self) -> bool {
        self.reply_bytes >= run::REPLY_BYTES_MAX
    }

    /// Returns the length of a logged run, its slot, and whether it spans groups.
    fn logged<'a>(
        &self,
        commands: impl Iterator<Item = &'a DataCommand> + Clone,
    ) -> Option<(usize, Slot, bool)> {
        let routing = self.routing;
        if !routing.is_sharded() {
            return Some((commands.count(), Slot::default(), false));
        }
        let mut participants = Participants::default();
        for waiting in commands.clone() {
            waiting.each_slot(|slot| participants.add(slot, routing));
        }
        if participants.pieces > PIECES_MAX && self.may_span && participants.are_available(routing)
        {
            return Some((
                commands.count(),
                participants.coordinator_slot(self.coordinator, routing)?,
                true,
            ));
        }
        let SlotOwner { group, slot } = commands.clone().next()?.owner(routing)?;
        Some((commands.take_while(|it| it.group(routing) == Some(group)).count(), slot, false))
    }
}
