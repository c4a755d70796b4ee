//! The target side of the migration driver. The target proposes the source's commands, and learns
//! the outcome from the controller.

use super::{Step, forged};
use crate::controller::{Move, Op, Phase, Side};
use crate::injection::{InjectedBug, injected};
use crate::owned_slots::{GroupCommand, GroupOp, ImportStage, OwnedSlots};

/// Returns the target leader's next step, given the migration as read from the controller.
pub fn target_step(owned_slots: &OwnedSlots, migration: &Move) -> Step {
    let tag = migration.tag;
    if migration.to != owned_slots.group() {
        return Step::Over;
    }
    let propose = |op| Step::Propose(GroupCommand { group: migration.to, tag, op });
    let slots = migration.slots.clone();
    let import = owned_slots.import(tag.id).filter(|import| import.tag == tag);
    let is_complete = import.is_some_and(|import| import.stage == ImportStage::Complete);
    let activate = |proof| {
        let (slots, incarnation) = (migration.slots.clone(), migration.incarnation);
        let is_founding = migration.from.is_none();
        propose(GroupOp::Activate { cites: proof, slots, incarnation, is_founding })
    };
    if matches!(migration.phase, Phase::Planned) {
        if is_complete && injected(InjectedBug::OwnershipByReply) {
            return activate(forged(tag).0);
        }
        return Step::Wait;
    }
    if has_closed(owned_slots, migration) {
        return match migration.target_closed {
            true => Step::Over,
            false => Step::Tell(Op::Closed { tag, side: Side::Target }),
        };
    }
    if let Some(proof) = migration.committed() {
        if is_complete || migration.from.is_none() {
            return activate(proof);
        }
    } else if let Some(proof) = migration.aborted() {
        return propose(GroupOp::Discard { cites: proof, slots });
    }
    Step::AskController(tag.id)
}

/// Returns whether the target has finished a decided migration. The fence alone does not show that:
/// cancelling a later migration of the same slots fences them too, but leaves this import staged.
pub(super) fn has_closed(owned_slots: &OwnedSlots, migration: &Move) -> bool {
    owned_slots.is_closed(migration.tag, &migration.slots)
        && owned_slots.import(migration.tag.id).is_none()
}

/// Returns the `Activate` command for a committed migration, or `None` if it is not committed.
/// Commits are final, so any node that has read the commit may send the command.
pub fn activation(migration: &Move) -> Option<GroupCommand> {
    let proof = migration.committed()?;
    let (slots, incarnation) = (migration.slots.clone(), migration.incarnation);
    let is_founding = migration.from.is_none();
    let op = GroupOp::Activate { cites: proof, slots, incarnation, is_founding };
    Some(GroupCommand { group: migration.to, tag: migration.tag, op })
}
