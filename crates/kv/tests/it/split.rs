//! Execution at the participants: a request that is split among groups behaves as in a single one.

use bytes::Bytes;
use kontiki_commands::command::run::WriteRun;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::locks::{Footprint, KeyHash};
use kontiki_commands::command::txn::protocol::{Commit, CommitRecord, Payload, Step, Txn};
use kontiki_commands::command::txn::vote::DryRun;
use kontiki_commands::command::{self, Parsed, parse};
use kontiki_commands::split::{SplitBatch, SplitRequest};
use kontiki_commands::{Body, Proposal};
use kontiki_kv::Verdict;
use kontiki_types::{GroupId, LogTime, Slot};
use kontiki_values::Reply;

use crate::participant::id;
use crate::support::group::{Group, WINDOW, Write, bulk, parsed};
use crate::support::requests::{FAMILIES, KEYS, LATER_FAMILIES, Random, request};

const COORDINATOR: GroupId = GroupId(0);

/// Three groups, of which the first coordinates.
struct Store {
    groups: [Group; 3],
    last_id: u64,
}

fn owner(slot: Slot) -> Option<GroupId> {
    Some(GroupId(u32::from(slot.get()) * 3 / 16384))
}

fn run_of(lines: &[&str]) -> command::Write {
    WriteRun::new(lines.iter().map(|line| parsed(line)).collect()).into()
}

impl Store {
    fn new() -> Self {
        Self { groups: [(); 3].map(|()| Group::upgraded()), last_id: 0 }
    }

    fn group_of(&mut self, key: &str) -> &mut Group {
        &mut self.groups[owner(Slot::of(key.as_bytes())).unwrap().0 as usize]
    }

    fn split(&mut self, write: &command::Write, now: u64) -> Option<SplitRequest> {
        self.last_id += 1;
        let request = Write::from_command(self.last_id, 1, Slot::default(), write).at(now).request;
        SplitRequest::new(&request, write, COORDINATOR, &owner)
    }

    fn step(&mut self, group: GroupId, step: Step, now: u64) {
        self.last_id += 1;
        let write = Write::from_command(self.last_id, 1, Slot::default(), &step.into());
        let verdict = self.groups[group.0 as usize].write(write.at(now).proposal());
        assert_eq!(verdict, Verdict::Done(Reply::Ok));
    }

    /// Commits a batch at `now`, and returns its replies, or `None` if it must be speculated.
    fn commit(&mut self, requests: &[&SplitRequest], now: u64) -> Option<Vec<Reply>> {
        let (mut batch, mut plan) = SplitBatch::new(requests, COORDINATOR, LogTime(now));
        let (id, timestamp) = (id(self.last_id), LogTime(now));
        let txn = Txn { id, coordinator_slot: Slot::default(), deadline: LogTime(now + WINDOW) };
        let own = batch.take_own_part().map(|part| (COORDINATOR, Some(part)));
        let mut dry_runs = Vec::from_iter(own);
        for (&group, part) in &plan.participants {
            let (locks, part) =
                (part.locks.clone(), Payload { staged: 0, tail: part.payload.clone() });
            self.step(group, Step::Execute { txn, timestamp, locks, frees: false, part }, now);
            dry_runs.extend(batch.needs_replies().then_some((group, None)));
        }
        let mut is_committed = true;
        for (group, own_part) in dry_runs {
            match self.groups[group.0 as usize].execute_read(&DryRun { id, own_part }.into()) {
                Reply::Bulk(vote) => batch.add_vote(group, decode_field(&vote).unwrap()),
                _ => is_committed = false,
            }
        }
        let is_committed = is_committed && batch.finish(requests, &mut plan).is_some();
        let verdicts = is_committed.then(|| {
            let commit = Commit {
                record: CommitRecord { txn, participants: Vec::new(), epoch: 0 },
                keyspace: None,
                valid_until: plan.own.valid_until,
                frees: false,
                effects: Payload { staged: 0, tail: plan.own.payload },
            };
            let body = Body::Commit(Box::new(commit));
            self.groups[0].apply(&[Proposal { timestamp: plan.timestamp, body }])
        });
        for group in plan.participants.into_keys() {
            self.step(group, Step::Resolve { id, is_committed }, now);
        }
        let reply = |verdict| match verdict {
            Verdict::Done(reply) => reply,
            other => panic!("{other:?}"),
        };
        Some(verdicts?.into_iter().map(reply).collect())
    }

    fn run(&mut self, lines: &[&str], now: u64) -> Option<Reply> {
        let split = self.split(&run_of(lines), now).unwrap();
        self.commit(&[&split], now)?.pop()
    }
}

/// Returns a reply as it is after a completion record.
fn recorded(reply: &Reply) -> Reply {
    let mut bytes = Vec::new();
    reply.encode(&mut bytes);
    Reply::decode(&bytes.into()).unwrap()
}

#[test]
fn generated_batches_match_a_single_group() {
    let (mut commands, mut declined) = (0, 0);
    for (seed, family) in (1..).zip(FAMILIES.iter().chain(LATER_FAMILIES.iter().map(|(_, it)| it)))
    {
        let (mut store, mut model, mut random) = (Store::new(), Group::upgraded(), Random(seed));
        for round in 1..=60 {
            let now = 1_000_000 + round * 700;
            model.tick(now);
            let (mut writes, mut splits) = (Vec::new(), Vec::new());
            while writes.len() < 4 {
                let count = 1 + random.below(5);
                let parsed =
                    (0..count).filter_map(|_| parse(&request(family, &mut random), 7).ok());
                let write = match (parsed.collect::<Vec<_>>(), random.below(3)) {
                    (commands, 0) => command::Write::Exec { watched: Vec::new(), commands },
                    (commands, _) => WriteRun::new(commands).into(),
                };
                if let Some(split) = store.split(&write, now) {
                    writes.push(write);
                    splits.push(split);
                }
            }
            let Some(replies) = store.commit(&splits.iter().collect::<Vec<_>>(), now) else {
                declined += 1;
                continue;
            };
            for (write, reply) in writes.iter().zip(replies) {
                // Unlike a run, a transaction has no prefix.
                let all = write.data().map(|run: &WriteRun| run.commands.0.clone());
                let exec =
                    all.map(|commands| command::Write::Exec { watched: Vec::new(), commands });
                let expected = model.execute(exec.as_ref().unwrap_or(write));
                assert_eq!(reply, recorded(&expected), "{} round {round}: {write:?}", family.name);
                commands += 1;
            }
            for key in KEYS {
                for line in [format!("DUMP {key}"), format!("PEXPIRETIME {key}")] {
                    let words = line.split(' ').map(|it| Bytes::from(it.to_owned()));
                    let Ok(Parsed::Read(read)) = parse(&words.collect::<Vec<_>>(), 0) else {
                        panic!()
                    };
                    store.group_of(key).tick(now);
                    assert_eq!(store.group_of(key).execute_read(&read), model.execute_read(&read));
                }
            }
        }
    }
    assert!(commands > 40 * declined, "{commands} requests, and {declined} declined batches");
}

#[test]
fn commands_on_several_keys_are_split_by_key() {
    let mut store = Store::new();
    let lines = ["MSET a 1 b 2 c 3", "MGET c x a b", "EXISTS a b a x", "DEL a c x", "MGET a b c"];
    let values = |values: &[Option<&'static str>]| {
        Reply::Array(values.iter().map(|value| value.map_or(Reply::Nil, bulk)).collect())
    };
    let expected = vec![
        Reply::Ok,
        values(&[Some("3"), None, Some("1"), Some("2")]),
        Reply::Integer(3),
        Reply::Integer(2),
        values(&[None, Some("2"), None]),
    ];
    assert_eq!(store.run(&lines, 1), Some(Reply::Array(expected)));
    for line in ["RENAME a b", "MSETNX a 1 b 2", "SORT a BY {a}*", "EVAL s 1 a", "OBJECT FREQ a"] {
        assert!(store.split(&run_of(&["SET c 1", line]), 1).is_none(), "{line}");
    }
}

#[test]
fn cut_drops_whole_commands_from_the_first_refused_key_on() {
    let mut store = Store::new();
    let mut split = store.split(&run_of(&["INCR a", "MSET b 1 c 1", "INCR b"]), 1).unwrap();
    let mut refused = Footprint::default();
    refused.in_group(owner(Slot::of(b"c")).unwrap()).insert_hash(KeyHash::of(b"c"));
    assert_eq!(split.cut(&refused), 1);
    assert_eq!(store.commit(&[&split], 1), Some(vec![Reply::Array(vec![Reply::Integer(1)])]));
    assert_eq!(store.group_of("b").query("GET b"), Reply::Nil);
}

#[test]
fn batch_is_declined_once_any_group_has_passed_an_expiry_that_it_saw_ahead() {
    for (time_of_c, expected) in [(99, Some(vec![bulk("1"), Reply::Ok])), (100, None)] {
        let mut store = Store::new();
        store.group_of("a").run("SET a 1 PXAT 100");
        store.group_of("c").tick(time_of_c);
        assert_eq!(store.run(&["GET a", "SET c 1"], 50), expected.map(Reply::Array));
    }
}

#[test]
fn expensive_command_is_declined() {
    let mut store = Store::new();
    store.group_of("a").run("SETRANGE a 2000000 x");
    assert_eq!(store.run(&["GET a", "SET c 1"], 1), None);
    let replies = vec![Reply::Integer(0), Reply::Integer(1), Reply::Integer(2_000_001)];
    assert_eq!(
        store.run(&["SETBIT a 9 1", "EXPIRE a 9", "STRLEN a"], 1),
        Some(Reply::Array(replies))
    );
}
