//! The 2024 shard controller suite.

use std::time::Duration;

use kontiki_replica::ownership::CONTROLLER;
use kontiki_shard::{Configuration, Op, Reply, SlotSet};
use kontiki_types::{GroupId, Slot};

use super::cluster::{MIGRATION_TIMEOUT, ShardedStore};
use crate::invariants::Checked;
use crate::labs::{Lab, lab};

pub(in crate::labs) const SUITE: &[Lab] = &[
    lab("lab-shardctrler-leave", "two of four groups leave: the others share evenly", leave),
    lab(
        "lab-shardctrler-historical-queries",
        "six configurations, each node of the controller down in turn: history is unchanged",
        historical_queries,
    ),
    lab(
        "lab-shardctrler-move",
        "10 migrations: the epoch increases, and each slot reaches its target",
        moves,
    ),
    lab(
        "lab-shardctrler-concurrent",
        "10 operators move slots at once: accepted plans complete, and every slot is owned",
        concurrent,
    ),
    lab(
        "lab-shardctrler-minimal-transfer-after-leave",
        "no slot moves between groups that stay",
        minimal_transfer,
    ),
    lab(
        "lab-shardctrler-agree",
        "the leader is killed: the next leader has the same configuration",
        agree,
    ),
];

fn check_balanced(configuration: &Configuration) -> Checked {
    let counts: Vec<usize> =
        configuration.groups().map(|(id, _)| configuration.slots_of(Some(id)).len()).collect();
    let (min, max) = (counts.iter().min(), counts.iter().max());
    demand!(max.zip(min).is_some_and(|(max, min)| max - min <= 1), "{counts:?} slots");
    demand!(configuration.slots_of(None).is_empty(), "slots without an owner");
    Ok(())
}

fn leave(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 4, None)?;
    check_balanced(&sharded.configuration()?)?;
    for group in [GroupId(1), GroupId(3)] {
        sharded.leave(group)?;
        let configuration = sharded.configuration()?;
        demand!(configuration.group(group).is_none(), "{group} is still there");
        check_balanced(&configuration)?;
    }
    let refused = sharded.submit(Op::Leave { groups: vec![GroupId(2), GroupId(4)] })?;
    demand!(matches!(refused, Reply::Refused { .. }), "the last groups leave: {refused:?}");
    Ok(())
}

fn slot(number: u64) -> Slot {
    Slot::new(number as u16).unwrap_or_default()
}

fn single_slot(at: Slot) -> SlotSet {
    SlotSet::range(at, at)
}

fn historical_queries(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 2, None)?;
    let mut saved = vec![sharded.configuration()?];
    for index in 0..5 {
        let configuration = sharded.configuration()?;
        let to = if configuration.owner(slot(index)) == Some(GroupId(1)) {
            GroupId(2)
        } else {
            GroupId(1)
        };
        sharded.plan(vec![(single_slot(slot(index)), to)])?;
        sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
        saved.push(sharded.configuration()?);
    }
    for node in ShardedStore::nodes(CONTROLLER) {
        sharded.service.crash(node);
        for before in &saved {
            let now = sharded.configuration_at(Some(before.epoch()))?;
            demand!(now == *before, "configuration {} has changed", before.epoch());
        }
        sharded.service.start(node)?;
    }
    Ok(())
}

fn moves(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, None)?;
    let mut placements = Vec::new();
    for index in 0..10 {
        let (from, configuration) = (slot(index * 1600), sharded.configuration()?);
        let others = (1..=3).map(GroupId).filter(|group| configuration.owner(from) != Some(*group));
        let others: Vec<GroupId> = others.collect();
        let to = others[sharded.service.cluster.random().below(2) as usize];
        sharded.plan(vec![(single_slot(from), to)])?;
        sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
        let epoch = sharded.configuration()?.epoch();
        demand!(
            epoch > configuration.epoch(),
            "the epoch is {epoch} after {}",
            configuration.epoch()
        );
        placements.push((from, to));
    }
    let configuration = sharded.configuration()?;
    for (slot, to) in placements {
        demand_eq!(configuration.owner(slot), Some(to), "the owner");
    }
    Ok(())
}

fn concurrent(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, None)?;
    let configuration = sharded.configuration()?;
    let operators: Vec<_> = (0..10).map(|_| sharded.service.clerk()).collect();
    let mut requested = Vec::new();
    for &operator in &operators {
        let from = slot(sharded.service.cluster.random().below(8) * 2000);
        let to = GroupId(sharded.service.cluster.random().between(1, 3) as u32);
        sharded.begin(operator, Op::Plan { at: None, parts: vec![(single_slot(from), to)] });
        requested.push((from, to));
    }
    let mut accepted = Vec::new();
    let end = sharded.service.cluster.now() + Duration::from_secs(10);
    let mut pending = operators.len();
    while pending > 0
        && let Some(event) = sharded.service.next_event(end)?
    {
        let crate::labs::store::Event::Done(done) = event else { continue };
        let at = operators.iter().position(|operator| *operator == done.clerk);
        let decision = kontiki_replica::ownership::decode_command_reply(&done.reply);
        let planned = Ok(true)
            == decision.map(|decision| {
                matches!(
                    decision,
                    kontiki_shard::CallReply::Decided { reply: Reply::Planned { .. }, .. }
                )
            });
        accepted.extend(at.filter(|_| planned).map(|at| requested[at]));
        pending -= 1;
    }
    demand_eq!(pending, 0, "operators without an answer");
    demand!(!accepted.is_empty(), "nothing was accepted of {requested:?} on {configuration:?}");
    sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
    let now = sharded.configuration()?;
    for (slot, _) in &accepted {
        let to: Vec<_> = accepted.iter().filter(|(at, _)| at == slot).map(|(_, to)| *to).collect();
        let owner = now.owner(*slot);
        demand!(
            owner.is_some_and(|owner| to.contains(&owner)),
            "{slot} is {owner:?}'s, not {to:?}"
        );
    }
    demand!(now.slots_of(None).is_empty(), "slots without an owner");
    Ok(())
}

fn minimal_transfer(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 4, None)?;
    let before = sharded.configuration()?;
    let group = GroupId(sharded.service.cluster.random().between(1, 4) as u32);
    sharded.leave(group)?;
    let after = sharded.configuration()?;
    for (first, _, owner) in before.runs() {
        if owner != Some(group) {
            demand_eq!(after.owner(first), owner, "the owner of a slot that need not move");
        }
    }
    for (id, _) in after.groups() {
        let (old_slots, new_slots) = (before.slots_of(Some(id)), after.slots_of(Some(id)));
        let moved = old_slots.iter().filter(|slot| !new_slots.contains(*slot)).count();
        demand_eq!(moved, 0, "the number of slots lost by a remaining group");
    }
    check_balanced(&after)
}

fn agree(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, None)?;
    sharded.leave(GroupId(2))?;
    let configuration = sharded.configuration()?;
    for _ in 0..3 {
        let Some(leader) = sharded.service.cluster.leader_of(CONTROLLER) else {
            return crate::labs::fails("the controller has no leader".to_owned());
        };
        sharded.service.crash(leader);
        demand!(
            sharded.configuration()? == configuration,
            "the next leader has a different configuration"
        );
        sharded.service.start(leader)?;
    }
    Ok(())
}
