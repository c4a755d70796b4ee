//! The unit of work that passes from dispatch to an operation.

use kontiki_commands::command::scripts::{self, ExecScripts};
use kontiki_commands::command::{Parsed, Write};
use kontiki_routing::RoutingTable;
use kontiki_types::{GroupId, Slot};

use super::rights::Permit;

/// A parsed command on keys, or an `EXEC`.
#[derive(Clone, Debug)]
pub(crate) struct DataCommand {
    pub(crate) command: Parsed,
    /// The slot that all its keys share, if any.
    pub(crate) slot: Option<Slot>,
    /// The ticket of its item in the reply queue.
    pub(crate) ticket: u64,
    /// The size of its arguments.
    pub(crate) bytes: usize,
    /// See [`kontiki_commands::command::run::weight`].
    pub(crate) weight: usize,
    /// Whether it may share a request with other commands.
    pub(crate) may_join_run: bool,
    /// `None` for the user `default`.
    pub(crate) permit: Option<Box<Permit>>,
}

/// The group that owns all of a command's slots, with the first of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotOwner {
    pub(crate) group: GroupId,
    pub(crate) slot: Slot,
}

impl DataCommand {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.command, Parsed::Read(_))
    }

    /// Returns whether the reply may be assembled from those of several groups.
    pub(crate) fn may_be_split(&self) -> bool {
        self.slot.is_none() && self.is_read()
    }

    /// Calls `visit` with the slots that the command declares.
    pub(crate) fn each_slot(&self, mut visit: impl FnMut(Slot)) {
        if let Some(slot) =
            self.slot.or_else(|| self.command.data().and_then(scripts::keyless_slot))
        {
            return visit(slot);
        }
        self.command.each_key(&mut |key| visit(Slot::of(key)));
    }

    /// Returns the group that owns all of the command's slots, if there is one.
    #[inline]
    pub(crate) fn owner(&self, routing: &RoutingTable) -> Option<SlotOwner> {
        match self.slot {
            None if !routing.is_sharded() => {
                let slot = self.first_slot()?;
                Some(SlotOwner { group: routing.owner(slot)?, slot })
            }
            _ => self.owner_by(|slot| routing.owner(slot)),
        }
    }

    /// Returns the first slot of [`Self::each_slot`], without hashing the other keys.
    #[inline(never)]
    fn first_slot(&self) -> Option<Slot> {
        let mut first = self.command.data().and_then(scripts::keyless_slot);
        self.command.each_key(&mut |key| _ = first.get_or_insert_with(|| Slot::of(key)));
        first
    }

    /// Like [`Self::owner`], for any slot map.
    #[inline]
    pub(crate) fn owner_by(&self, owner_of: impl Fn(Slot) -> Option<GroupId>) -> Option<SlotOwner> {
        match self.slot {
            Some(slot) => Some(SlotOwner { group: owner_of(slot)?, slot }),
            None => self.common_owner(&owner_of),
        }
    }

    #[inline(never)]
    fn common_owner(&self, owner_of: &dyn Fn(Slot) -> Option<GroupId>) -> Option<SlotOwner> {
        let (mut first, mut is_shared) = (None, true);
        self.each_slot(|slot| {
            let owner = owner_of(slot);
            is_shared &= first.get_or_insert((owner, slot)).0 == owner;
        });
        let (owner, slot) = first.filter(|_| is_shared)?;
        Some(SlotOwner { group: owner?, slot })
    }

    pub(crate) fn group(&self, routing: &RoutingTable) -> Option<GroupId> {
        self.owner(routing).map(|owner| owner.group)
    }
}

/// Returns the commands of an `EXEC`, or `None` for any other write.
pub(crate) fn transaction(write: &Write) -> Option<&[Parsed]> {
    match (write, write.data()) {
        (Write::Exec { commands, .. }, _) | (_, Some(ExecScripts { commands, .. })) => {
            Some(commands)
        }
        _ => None,
    }
}

/// Returns whether a command is a read, or an `EXEC` of reads.
pub(crate) fn is_read_only(command: &Parsed) -> bool {
    match command {
        Parsed::Read(_) => true,
        Parsed::Write(Write::Exec { commands, .. }) => commands.iter().all(is_read_only),
        Parsed::Write(_) => false,
    }
}
