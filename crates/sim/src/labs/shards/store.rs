//! The 2024 and 2025 sharded store suites.

use std::time::Duration;

use kontiki_commands::command::{Parsed, parse};
use kontiki_replica::ownership::CONTROLLER;
use kontiki_routing::Target;
use kontiki_shard::{Op, Phase, SlotSet};
use kontiki_types::{GroupId, Slot};

use super::cluster::{MIGRATION_TIMEOUT, ShardedStore};
use crate::invariants::{Checked, Violation};
use crate::labs::store::Appenders;
use crate::labs::{Lab, fails, lab};

pub(in crate::labs) const SUITE: &[Lab] = &[
    lab(
        "lab-shardkv-static-shards",
        "2 groups, one down: only the other's keys are served, until it restarts",
        static_shards,
    ),
    lab(
        "lab-shardkv-rejection",
        "a request sent to a group that does not own the slot has no effect there",
        rejection,
    ),
    lab(
        "lab-shardkv-leave",
        "a group leaves and shuts down a second later: the others have all its data",
        leave,
    ),
    lab(
        "lab-shardkv-snapshot",
        "30 keys, 1000 B of log: migrations and a full restart lose nothing",
        snapshot,
    ),
    lab(
        "lab-shardkv-miss-change",
        "one node of each group down through 4 changes, then another through 2 more",
        miss_change,
    ),
    lab(
        "lab-shardkv-concurrent-restarts",
        "10 clerks append, slots migrate back and forth, all groups restarted during a migration",
        |seed| appends(seed, Kind::Restarts),
    ),
    lab(
        "lab-shardkv-concurrent",
        "10 clerks append while slots migrate back and forth: each once, in order",
        |seed| appends(seed, Kind::Good),
    ),
    lab("lab-shardkv-unreliable", "the same over an unreliable network", |seed| {
        appends(seed, Kind::Unreliable)
    }),
    lab(
        "lab-shardkv-delete",
        "30 keys of 1000 B migrate away and back: each group stores only its own keys",
        delete,
    ),
    lab(
        "lab-shardkv-unaffected",
        "while a migration's target is down, keys of other slots are served in 2 s",
        unaffected,
    ),
    lab(
        "lab-shardkv-partial",
        "one of two migrations stalls: the other's slots are served immediately",
        partial,
    ),
    lab(
        "lab-shardkv-move-waits-for-its-group",
        "a migration waits while its source is down, then finishes within 5 s",
        waits_for_source,
    ),
    lab(
        "lab-shardkv-recover-controller",
        "5 times the controller's leader is cut off during a migration: the next leader finishes \
         it",
        recover_controller,
    ),
];

fn keys_of_group(
    configuration: &kontiki_shard::Configuration,
    keys: &[String],
    group: GroupId,
) -> Vec<String> {
    let is_owned = |key: &&String| configuration.owner(Slot::of(key.as_bytes())) == Some(group);
    let mut keys: Vec<String> = keys.iter().filter(is_owned).cloned().collect();
    keys.sort();
    keys
}

fn static_shards(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 2, None)?;
    let keys = sharded.fill(10, 10)?;
    let configuration = sharded.configuration()?;
    sharded.crash_group(GroupId(1));
    let expected = keys_of_group(&configuration, &keys, GroupId(2));
    demand!(!expected.is_empty() && expected.len() < 10, "all keys are in one group");
    let readable = sharded.readable_keys(&keys, 10, Duration::from_secs(2))?;
    demand_eq!(readable, expected, "the set of readable keys");
    sharded.start_group(GroupId(1))?;
    sharded.check(&keys, 10)
}

/// Returns one of `keys` that `group` does not own.
fn foreign_key(
    configuration: &kontiki_shard::Configuration,
    keys: &[String],
    group: GroupId,
) -> Result<String, Violation> {
    let found =
        keys.iter().find(|key| configuration.owner(Slot::of(key.as_bytes())) != Some(group));
    found.cloned().map_or_else(|| fails("all keys are in one group".to_owned()), Ok)
}

fn rejection(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 2, None)?;
    let keys = sharded.fill(10, 10)?;
    let configuration = sharded.configuration()?;
    let key = foreign_key(&configuration, &keys, GroupId(1))?;
    // Shut down the owner, so that any reply must come from the wrong group.
    sharded.crash_group(GroupId(2));
    for words in [["GET", key.as_str(), ""], ["SET", key.as_str(), "wrong"]] {
        let words: Vec<bytes::Bytes> = words
            .iter()
            .filter(|word| !word.is_empty())
            .map(|word| word.to_string().into())
            .collect();
        let clerk = sharded.service.clerk();
        let Ok(command) = parse(&words, 0) else { return fails(format!("{words:?}")) };
        let is_write = matches!(command, Parsed::Write(_));
        sharded.service.send_to(clerk, command, Some(Target::Group(GroupId(1))));
        let end = sharded.service.cluster.now() + Duration::from_secs(3);
        if let Some(event) = sharded.service.next_event(end)? {
            return fails(format!("{event:?}, by a group that does not have {key}"));
        }
        if !is_write {
            sharded.service.abandon(clerk);
            continue;
        }
        sharded.start_group(GroupId(2))?;
        // The write is rerouted to the owner, and takes effect there once.
        sharded.service.wait_for_reply(clerk)?;
        let reader = sharded.service.clerk();
        demand_eq!(&sharded.service.get(reader, &key)?[..], &b"wrong"[..], "the value");
        let append = sharded.service.execute(reader, &["SET", &key, &key.repeat(10)[..10]])?;
        demand_eq!(append, kontiki_values::Reply::Ok, "a put");
    }
    Ok(())
}

fn leave(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, None)?;
    let keys = sharded.fill(30, 50)?;
    sharded.leave(GroupId(1))?;
    sharded.service.cluster.run(Duration::from_secs(1))?;
    sharded.crash_group(GroupId(1));
    sharded.check(&keys, 50)
}

/// Migrates each slot that holds one of `keys` to the next group.
fn rotate(sharded: &mut ShardedStore, keys: &[String], groups: u32) -> Checked {
    let configuration = sharded.configuration()?;
    let mut parts = Vec::new();
    for group in (1..=groups).map(GroupId) {
        let slots = keys_of_group(&configuration, keys, group);
        let slots: SlotSet = slots.iter().map(|key| Slot::of(key.as_bytes())).collect();
        if !slots.is_empty() {
            parts.push((slots, GroupId(group.0 % groups + 1)));
        }
    }
    sharded.plan(parts)
}

fn snapshot(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, Some(1000))?;
    let keys = sharded.fill(30, 20)?;
    for _ in 0..4 {
        rotate(&mut sharded, &keys, 3)?;
        sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
        sharded.check(&keys, 20)?;
    }
    sharded.service.crash_all();
    sharded.service.start_all()?;
    sharded.check(&keys, 20)
}

fn miss_change(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, Some(1000))?;
    let keys = sharded.fill(12, 20)?;
    for (replica, changes) in [(0, 4), (1, 2)] {
        let down: Vec<_> =
            (0..=3).map(|group| ShardedStore::nodes(GroupId(group))[replica]).collect();
        down.iter().for_each(|&node| sharded.service.crash(node));
        for _ in 0..changes {
            rotate(&mut sharded, &keys, 3)?;
            sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
            sharded.check(&keys, 20)?;
        }
        down.into_iter().try_for_each(|node| sharded.service.start(node))?;
        sharded.check(&keys, 20)?;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Good,
    Restarts,
    Unreliable,
}

fn appends(seed: u64, kind: Kind) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, Some(3000))?;
    if kind == Kind::Unreliable {
        sharded.service.make_unreliable();
    }
    let mut appenders = Appenders::new(&mut sharded.service, 10)?;
    let operator = sharded.operator;
    let mut moved = 0;
    for round in 0..12 {
        // On a lossy network, one migration request may occupy the operator for several rounds.
        if round >= 6 && moved > 3 {
            break;
        }
        let Some(configuration) = sharded.service.cluster.configuration() else {
            return fails("no configuration is known".to_owned());
        };
        let from = GroupId(round % 3 + 1);
        let parts = vec![(configuration.slots_of(Some(from)), GroupId((round + 1) % 3 + 1))];
        if !sharded.service.is_busy(operator) && !parts[0].0.is_empty() {
            sharded.begin(operator, Op::Plan { at: None, parts });
            moved += 1;
        }
        let time =
            sharded.service.cluster.random().time(Duration::ZERO, Duration::from_millis(300));
        appenders.run(&mut sharded.service, time)?;
        if kind == Kind::Restarts {
            for group in (1..=3).map(GroupId) {
                sharded.crash_group(group);
            }
            appenders.run(&mut sharded.service, Duration::from_millis(300))?;
            sharded.service.start_all()?;
        }
        appenders.run(&mut sharded.service, Duration::from_secs(2))?;
    }
    demand!(moved > 3, "only {moved} migrations were requested");
    sharded.service.make_reliable();
    appenders.run(&mut sharded.service, Duration::from_secs(1))?;
    appenders.stop(&mut sharded.service)?;
    sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
    let epoch = sharded.configuration()?.epoch();
    demand!(epoch.0 > 3, "ownership changed only up to epoch {epoch}");
    let nodes = sharded.service.cluster.node_ids();
    appenders.check(&mut sharded.service, &nodes)
}

fn delete(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 2, Some(1))?;
    let keys = sharded.fill(30, 1000)?;
    for _ in 0..4 {
        rotate(&mut sharded, &keys, 2)?;
        sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
    }
    sharded.check(&keys, 1000)?;
    sharded.service.cluster.run(Duration::from_secs(3))?;
    sharded.service.cluster.commit_states();
    let mut bytes = 0;
    for group in [GroupId(1), GroupId(2)] {
        for node in ShardedStore::nodes(group) {
            bytes += sharded.service.cluster.live_bytes_of(group, node);
        }
    }
    // The suite's limit: three replicas of the values, a few log entries and some overhead.
    demand!(bytes <= 117_000, "{bytes} bytes are needed for 30,000 on three replicas");
    Ok(())
}

/// Starts migrating all slots of `from`. The migration stalls because the target is shut down.
fn start_stalled_migration(sharded: &mut ShardedStore, from: GroupId, to: GroupId) -> Checked {
    let configuration = sharded.configuration()?;
    sharded.crash_group(to);
    sharded.plan(vec![(configuration.slots_of(Some(from)), to)])
}

fn unaffected(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, Some(3000))?;
    let keys = sharded.fill(30, 20)?;
    let configuration = sharded.configuration()?;
    let third = keys_of_group(&configuration, &keys, GroupId(3));
    start_stalled_migration(&mut sharded, GroupId(1), GroupId(2))?;
    demand!(!third.is_empty(), "no key is in the third group");
    for _ in 0..3 {
        let readable = sharded.readable_keys(&third, 20, Duration::from_secs(2))?;
        demand_eq!(readable, third, "the set of readable keys");
    }
    let moves = sharded.service.cluster.moves().unwrap_or_default();
    demand!(moves.len() == 1, "{moves:?} are migrating");
    sharded.start_group(GroupId(2))?;
    sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
    sharded.check(&keys, 20)
}

fn partial(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 3, Some(3000))?;
    let keys = sharded.fill(30, 20)?;
    let configuration = sharded.configuration()?;
    let moving = keys_of_group(&configuration, &keys, GroupId(1));
    let (half, rest) = moving.split_at(moving.len() / 2);
    demand!(!half.is_empty(), "no key is in the first group");
    let slots = |keys: &[String]| keys.iter().map(|key| Slot::of(key.as_bytes())).collect();
    sharded.crash_group(GroupId(2));
    sharded.plan(vec![(slots(rest), GroupId(2)), (slots(half), GroupId(3))])?;
    sharded.service.cluster.run(Duration::from_secs(1))?;
    for key in half {
        demand_eq!(sharded.owner(key)?, GroupId(3), "the owner");
    }
    let readable = sharded.readable_keys(half, 20, Duration::from_secs(2))?;
    demand_eq!(readable, half.to_vec(), "the set of readable keys");
    sharded.start_group(GroupId(2))?;
    sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
    sharded.check(&keys, 20)
}

fn waits_for_source(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 2, Some(3000))?;
    let keys = sharded.fill(20, 20)?;
    let configuration = sharded.configuration()?;
    sharded.crash_group(GroupId(1));
    sharded.plan(vec![(configuration.slots_of(Some(GroupId(1))), GroupId(2))])?;
    sharded.service.cluster.run(Duration::from_secs(4))?;
    let moves = sharded.service.cluster.moves().unwrap_or_default();
    let [migration] = &moves[..] else { return fails(format!("{moves:?} are migrating")) };
    demand_eq!(migration.phase, Phase::Planned, "the phase");
    sharded.start_group(GroupId(1))?;
    sharded.wait_for_migrations(Duration::from_secs(5))?;
    sharded.check(&keys, 20)
}

fn recover_controller(seed: u64) -> Checked {
    let mut sharded = ShardedStore::new(seed, 2, Some(3000))?;
    let keys = sharded.fill(20, 20)?;
    for round in 0..5 {
        let configuration = sharded.configuration()?;
        let (from, to) = (GroupId(round % 2 + 1), GroupId((round + 1) % 2 + 1));
        sharded.plan(vec![(configuration.slots_of(Some(from)), to)])?;
        let time = sharded.service.cluster.random().time(Duration::ZERO, Duration::from_millis(20));
        sharded.service.cluster.run(time)?;
        let Some(leader) = sharded.service.cluster.leader_of(CONTROLLER) else {
            return fails("the controller has no leader".to_owned());
        };
        let all = sharded.service.cluster.node_ids();
        let others = all.into_iter().filter(|node| *node != leader).collect();
        sharded.service.cluster.network().partition(&[vec![leader], others]);
        let end = sharded.service.cluster.now() + MIGRATION_TIMEOUT;
        let is_moved = sharded.service.cluster.run_until(end, |cluster| {
            cluster.configuration().is_some_and(|now| now.slots_of(Some(from)).is_empty())
        })?;
        demand!(is_moved, "no other leader of the controller finished the migration");
        sharded.service.cluster.network().heal();
        sharded.wait_for_migrations(MIGRATION_TIMEOUT)?;
        sharded.check(&keys, 20)?;
    }
    Ok(())
}
