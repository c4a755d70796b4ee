//! Offline resolution of slot migrations.
//!
//! A slot belongs to the group with its latest incarnation (rule "slot incarnations"). A complete
//! import counts too, since the source may drop its copy before the target activates the import.
//! It equals the frozen source, so the controller's decision does not matter, unless the source has
//! already acted on an abort and accepted further writes.

use std::collections::BTreeMap;

use kontiki_replica::ownership::{decode_command_reply, encode_command};
use kontiki_shard::{
    Call, CallReply, Gate, GroupRef, Import, ImportStage, Move, OwnedSlots, Phase, SlotSet,
    Verdict, activation,
};
use kontiki_types::{CollectBTree, GroupId, LogTime, Slot};
use kontiki_values::Store;

use super::replay::ReplayedGroup;

/// Returns the group with the latest complete copy of each slot.
pub(super) fn assign_slots(groups: &BTreeMap<GroupId, OwnedSlots>) -> BTreeMap<Slot, GroupId> {
    let mut latest = BTreeMap::new();
    for (&group, owned_slots) in groups {
        let all = SlotSet::all();
        let held = all.iter().filter_map(|slot| Some((slot, owned_slots.incarnation(slot)?)));
        let imported = complete_imports(owned_slots).flat_map(|import| {
            // The abort of a batch that is split closes only some of its slots.
            let has_closed = |other: &&OwnedSlots| {
                import.slots.iter().any(|it| other.is_closed(import.tag, &SlotSet::range(it, it)))
            };
            let closers: Vec<&OwnedSlots> = groups.values().filter(has_closed).collect();
            let is_current =
                move |slot: &Slot| closers.iter().all(|it| it.incarnation(*slot).is_none());
            import.slots.iter().filter(is_current).map(|slot| (slot, import.incarnation))
        });
        for (slot, incarnation) in held.chain(imported) {
            let best = latest.entry(slot).or_insert((incarnation, group));
            *best = (incarnation, group).max(*best);
        }
    }
    latest.into_iter().map(|(slot, (_, group))| (slot, group)).collect_btree()
}

/// Returns the slots that their owner was not serving, because they were in cutover.
pub(super) fn in_cutover(
    groups: &BTreeMap<GroupId, OwnedSlots>,
    owners: &BTreeMap<Slot, GroupId>,
) -> SlotSet {
    let unserved =
        owners.iter().filter(|(slot, owner)| groups[owner].slot_state(**slot) != Gate::Open);
    unserved.map(|(slot, _)| *slot).collect()
}

/// Makes the rows of a group's complete imports readable.
pub(super) fn activate_imports<S: Store>(
    group: &mut ReplayedGroup<S>,
    owned_slots: &OwnedSlots,
) -> Result<(), String> {
    let committed =
        complete_imports(owned_slots).map(|import| as_committed(import, owned_slots.group()));
    for command in committed.filter_map(|migration| activation(&migration)) {
        let reply = group.execute(&encode_command(&Call::Carry { command }))?;
        match decode_command_reply(&reply) {
            Ok(CallReply::Carried { verdict: Verdict::Done, .. }) => {}
            other => return Err(format!("cannot activate migrated slots: {other:?}")),
        }
    }
    Ok(())
}

/// Returns the controller's record of an import, as it would be after the commit.
fn as_committed(import: &Import, target: GroupRef) -> Move {
    Move {
        tag: import.tag,
        slots: import.slots.clone(),
        // The activation depends only on whether there is a source.
        from: Some(target),
        to: target,
        incarnation: import.incarnation,
        phase: Phase::Committed,
        source_closed: false,
        target_closed: false,
        opened: LogTime(0),
        part_of: import.tag.id,
    }
}

fn complete_imports(owned_slots: &OwnedSlots) -> impl Iterator<Item = &Import> {
    owned_slots.imports().filter(|import| import.stage == ImportStage::Complete)
}

#[cfg(test)]
mod tests {
    use kontiki_shard::{
        Attempt, BadPayload, CancelReason, Checksums, ChunkPosition, Entry, Garbage, GroupCommand,
        GroupOp, SlotData, SlotIncarnation, Tag,
    };
    use kontiki_types::{Index, Term};

    use super::*;

    struct NoRows;

    impl SlotData for NoRows {
        fn track(&mut self, _: &SlotSet) {}
        fn untrack(&mut self, _: &SlotSet) {}
        fn freeze(&mut self, _: &SlotSet) {}
        fn thaw(&mut self, _: &SlotSet) {}
        fn open(&mut self, _: &SlotSet, _: SlotIncarnation) {}
        fn stage(&mut self, _: &SlotSet, _: SlotIncarnation, _: &[u8]) -> Result<(), BadPayload> {
            Ok(())
        }
        fn sums(&self, _: &SlotSet, _: SlotIncarnation) -> Checksums {
            Checksums::default()
        }
        fn activate(&mut self, _: &SlotSet, _: SlotIncarnation, _: LogTime) {}
        fn retire(&mut self, _: &Garbage) {}
    }

    #[test]
    fn complete_import_wins_unless_the_source_has_resumed() {
        let [source, target] = [1, 2].map(|id| GroupRef { id: GroupId(id), joined: 0 });
        let (tag, incarnation) =
            (Tag { attempt: Attempt::FIRST, ..Tag::default() }, SlotIncarnation(5));
        // Applies a step, and returns the owner of the last slot.
        let apply = |groups: &mut BTreeMap<GroupId, OwnedSlots>, group: GroupRef, op| {
            let (entry, command) =
                (Entry { index: Index(1), time: LogTime(0) }, GroupCommand { group, tag, op });
            let verdict = groups.get_mut(&group.id).unwrap().apply(entry, &command, &mut NoRows);
            assert_eq!(verdict, Verdict::Done, "{command:?}");
            assign_slots(groups)[&Slot::LAST]
        };
        let groups = &mut BTreeMap::from([
            (source.id, OwnedSlots::with_all_slots(source)),
            (target.id, OwnedSlots::new(target)),
        ]);
        let (place, sums, time) =
            (ChunkPosition::first(Term(1), 1), Checksums::default(), LogTime(0));
        for (group, op, owner) in [
            (source, GroupOp::ExportOpen { slots: SlotSet::all() }, source),
            (target, GroupOp::ImportOpen { slots: SlotSet::all(), incarnation }, source),
            (source, GroupOp::Freeze, source),
            (
                target,
                GroupOp::ImportComplete { place, sums, frozen_at: time, sent_at: time },
                target,
            ),
        ] {
            assert_eq!(apply(groups, group, op), owner.id);
        }

        // The source acts on the controller's decision before the target does.
        let committed = as_committed(groups[&target.id].import(tag.id).unwrap(), target);
        let drop = GroupOp::Drop { cites: committed.committed().unwrap() };
        assert_eq!(apply(&mut groups.clone(), source, drop), target.id);
        let cites = Move { phase: Phase::Cancelled { why: CancelReason::Late }, ..committed }
            .aborted()
            .unwrap();
        for slots in [SlotSet::all(), SlotSet::range(Slot::default(), Slot::default())] {
            assert_eq!(
                apply(&mut groups.clone(), source, GroupOp::Unfreeze { cites, slots }),
                source.id
            );
        }
    }
}
