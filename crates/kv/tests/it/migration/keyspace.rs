//! Whole-keyspace commands (`DBSIZE`, `KEYS`, `SCAN`, `FLUSHALL`) during a migration.

use bytes::Bytes;
use kontiki_commands::command::keyspace::Scan;
use kontiki_commands::command::{Read, ScanPosition};
use kontiki_kv::{QueryAnswer, SlotState, Verdict};
use kontiki_shard::SlotSet;
use kontiki_types::{LogTime, Slot};
use kontiki_values::Reply;

use super::{Cluster, Group, bulk, slots_of};
use crate::support::group::Write;

type Ranges = Vec<(Slot, Slot)>;

fn all_slots() -> Ranges {
    SlotSet::all().ranges().collect()
}

/// Splits a group's reply to a whole-keyspace command into its result and the slots left for other
/// groups.
fn split_partial_reply(reply: Reply) -> (Reply, Ranges) {
    let Reply::Array(parts) = reply else { panic!("{reply:?}") };
    let [first, Reply::Array(remaining)] = &parts[..] else { panic!("{parts:?}") };
    let slot = |number: &Reply| match number {
        Reply::Integer(number) => Slot::new(*number as u16).unwrap(),
        other => panic!("{other:?}"),
    };
    (
        first.clone(),
        remaining.as_chunks::<2>().0.iter().map(|pair| (slot(&pair[0]), slot(&pair[1]))).collect(),
    )
}

impl Cluster {
    /// Reads all slots, passing each group the slots that the previous one did not serve. Returns
    /// `None` if a slot is frozen, so that the read would wait.
    fn read_all(&self, read: impl Fn(Ranges) -> Read) -> Option<Vec<Reply>> {
        let mut remaining = all_slots();
        let mut answers = Vec::new();
        for group in &self.groups {
            if remaining.is_empty() {
                break;
            }
            match group.machine.query(&read(remaining.clone()), group.machine.log_time()).unwrap() {
                QueryAnswer::Reply(reply) => {
                    let (answer, rest) = split_partial_reply(reply);
                    answers.push(answer);
                    remaining = rest;
                }
                QueryAnswer::Closed { .. } => return None,
                QueryAnswer::Due => panic!("no key is due"),
            }
        }
        remaining.is_empty().then_some(answers)
    }

    fn count(&self) -> Option<i64> {
        let counts = self.read_all(|slots| Read::CountSlots { slots })?;
        let number = |reply| match reply {
            Reply::Integer(number) => number,
            other => panic!("{other:?}"),
        };
        Some(counts.into_iter().map(number).sum())
    }

    fn keys(&self) -> Option<Vec<Bytes>> {
        let parts = self
            .read_all(|slots| Read::KeysOfSlots { slots, pattern: None, limit: u64::MAX })?
            .into_iter();
        let mut keys: Vec<Bytes> = parts.flat_map(bulks).collect();
        keys.sort();
        Some(keys)
    }

    /// Runs a full `SCAN`, sending each step to the owner of the cursor's slot.
    fn scan(&self, count: u64) -> Option<Vec<Bytes>> {
        let mut keys = Vec::new();
        let mut from = ScanPosition::START;
        loop {
            let scan = Scan { from, pattern: None, count, other_type: false }.into();
            let mut answers = self
                .groups
                .iter()
                .map(|group| group.machine.query(&scan, group.machine.log_time()).unwrap());
            let reply = answers.find_map(|answer| match answer {
                QueryAnswer::Reply(Reply::Array(parts)) => Some(parts),
                _ => None,
            })?;
            let [Reply::Bulk(cursor), found] = &reply[..] else { panic!("{reply:?}") };
            keys.extend(bulks(found.clone()));
            match std::str::from_utf8(cursor).unwrap().parse().unwrap() {
                0 => break,
                cursor => from = ScanPosition::from_cursor(cursor),
            }
        }
        keys.sort();
        Some(keys)
    }

    /// Makes one attempt to flush the remaining slots. `seq` numbers this client's writes.
    fn flush(&mut self, remaining: Ranges, seq: &mut u64) -> Ranges {
        let mut remaining = remaining;
        for group in &mut self.groups {
            let Some((home, _)) = remaining.first().copied() else { break };
            *seq += 1;
            let flush = kontiki_commands::command::Write::FlushSlots { slots: remaining.clone() };
            let now = group.machine.log_time().0;
            match group.write(&Write::from_command(77, *seq, home, &flush).at(now)) {
                Verdict::Done(reply) => {
                    let (answer, rest) = split_partial_reply(reply);
                    assert_eq!(answer, Reply::Ok);
                    remaining = rest;
                }
                Verdict::Closed { .. } => {}
                other => panic!("{other:?}"),
            }
        }
        remaining
    }
}

fn bulks(reply: Reply) -> Vec<Bytes> {
    let Reply::Array(items) = reply else { panic!("{reply:?}") };
    let bulk = |item| match item {
        Reply::Bulk(bytes) => bytes,
        other => panic!("{other:?}"),
    };
    items.into_iter().map(bulk).collect()
}

#[test]
fn keyspace_reads_see_each_key_once() {
    let mut cluster = Cluster::new();
    let mut names: Vec<Bytes> = Vec::new();
    for number in 0..40 {
        let key = if number % 2 == 0 { format!("{{k}}{number}") } else { format!("o{number}") };
        cluster.groups[0].run(number + 10, &format!("SET {key} v"));
        names.push(key.into());
    }
    names.sort();
    let (mut seen, mut waited) = (0, 0);
    for round in 0..2 {
        let id = cluster.plan(slots_of("{k}"), 1 - round);
        cluster.run_migration(id, |cluster, _| {
            match cluster.count() {
                Some(count) => {
                    assert_eq!(count, 40);
                    seen += 1;
                }
                None => waited += 1,
            }
            for keys in [cluster.keys(), cluster.scan(7)].into_iter().flatten() {
                assert_eq!(keys, names);
            }
        });
        assert_eq!((cluster.count(), cluster.keys()), (Some(40), Some(names.clone())));
        assert_eq!(cluster.scan(1), Some(names.clone()));
    }
    assert!(seen > 4 && waited > 0, "{seen} {waited}");
}

#[test]
fn flush_during_migration_is_linearizable() {
    for start_step in 0..20 {
        let mut cluster = Cluster::new();
        for number in 0..20 {
            cluster.groups[0].run(number + 10, &format!("SET {{k}}{number} v"));
            cluster.groups[0].run(number + 50, &format!("SET o{number} v PX 100000"));
        }
        let (mut seq, mut remaining, mut done) = (0, all_slots(), false);
        let id = cluster.plan(slots_of("{k}"), 1);
        cluster.run_migration(id, |cluster, number| {
            if number < start_step || done {
                return;
            }
            remaining = cluster.flush(std::mem::take(&mut remaining), &mut seq);
            if remaining.is_empty() {
                done = true;
                assert_eq!(cluster.count().unwrap_or(0), 0, "started at {start_step}");
                // These writes start after the flush was acknowledged, so they must survive.
                cluster.groups[0].run(900, "SET o-after v");
                for group in &mut cluster.groups {
                    let now = group.machine.log_time().0;
                    group.write(&Write::new(901, 1, "SET {k}after v").at(now));
                }
            }
        });
        while !remaining.is_empty() {
            remaining = cluster.flush(remaining, &mut seq);
        }
        if !done {
            cluster.groups[0].run(900, "SET o-after v");
            cluster.groups[1].run(901, "SET {k}after v");
        }
        assert_eq!(cluster.keys().unwrap(), ["o-after", "{k}after"], "started at {start_step}");
        let rows = cluster.groups.each_mut().map(Group::rows_left);
        assert_eq!(rows[0] + rows[1], 2, "started at {start_step}");
    }
}

#[test]
fn partial_command_for_foreign_slot_is_redirected() {
    let mut cluster = Cluster::new();
    let id = cluster.plan(slots_of("{k}"), 1);
    cluster.run_migration(id, |_, _| {});
    let slot = Slot::of(b"k");
    let [first, second] = &mut cluster.groups;
    let count = Read::CountSlots { slots: vec![(slot, slot)] };
    let away = QueryAnswer::Closed { slot, slot_state: SlotState::Away };
    assert_eq!(first.machine.query(&count, LogTime(0)).unwrap(), away);
    let from = ScanPosition::start_of(slot);
    let scan = Scan { from, pattern: None, count: 10, other_type: false }.into();
    assert_eq!(first.machine.query(&scan, LogTime(0)).unwrap(), away);
    let flush = kontiki_commands::command::Write::FlushSlots { slots: all_slots() };
    let first_slot = Slot::default();
    let part = Write::from_command(77, 1, first_slot, &flush).at(0);
    let away = Verdict::Closed { slot: first_slot, slot_state: SlotState::Away };
    assert_eq!(second.write(&part), away);
    // The record is in the first slot, so a retry gets the same reply and flushes nothing.
    let answer = first.write(&part);
    first.run(10, "SET o v");
    assert_eq!(first.write(&part), answer);
    assert_eq!(first.query("GET o"), bulk("v"));
}

#[test]
fn counts_of_other_databases_follow_their_slots() {
    let counts = |cluster: &Cluster| {
        cluster.groups.each_ref().map(|group| {
            let counts = group.machine.key_counts().unwrap().others[1];
            (counts.keys, counts.expiring)
        })
    };
    let mut cluster = Cluster::new();
    for (number, key) in (0..).zip(["{k}1", "{k}2", "{k}3", "stays"]) {
        let expiry = if number == 0 { " PX 900000" } else { "" };
        cluster.groups[0].run(10 + number, &format!("SET {key} v{expiry}"));
        cluster.groups[0].run(20 + number, &format!("MOVE {key} 1"));
    }
    for (target, expected) in [(1, [(1, 0), (3, 1)]), (0, [(4, 1), (0, 0)])] {
        let id = cluster.plan(slots_of("{k}"), target);
        cluster.run_migration(id, |cluster, _| {
            cluster.groups.iter_mut().for_each(Group::compare_key_counts);
        });
        assert_eq!(counts(&cluster), expected);
    }
}
