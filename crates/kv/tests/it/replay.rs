//! Determinism: the same log yields the same state. Checked against a model, with arbitrary
//! batching, and across crashes, restarts and snapshots.

use bytes::Bytes;
use kontiki_kv::{Import, Machine, Outcome, Verdict};
use kontiki_types::{Index, LogId, Term};
use kontiki_values::{MemStore, Reply};

use crate::support::group::{Group, Write};
use crate::support::random_log::{Model, Random, Step, log};

const LENGTH: usize = 400;

fn entries(steps: &[Step]) -> Vec<(LogId, Option<Bytes>)> {
    let ids = (1..).map(|index| LogId::new(Term(1), Index(index)));
    // Every 17th entry is a leader's no-op.
    let payloads = steps.iter().enumerate().map(|(number, step)| {
        if number % 17 == 16 { None } else { Some(step.proposal().to_bytes()) }
    });
    ids.zip(payloads).collect()
}

/// Opens a machine that checkpoints its delta log often, rarely or never. This must not affect its
/// state.
fn open(store: MemStore, random: &mut Random) -> Machine<MemStore> {
    let delta_bytes = [0, 300, 4_000, 64 << 10][random.below(4) as usize];
    Machine::open(store).unwrap().with_delta_bytes_kept(delta_bytes)
}

fn apply_in_batches(
    machine: &mut Machine<MemStore>,
    entries: &[(LogId, Option<Bytes>)],
    random: &mut Random,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut rest = entries;
    while !rest.is_empty() {
        let (batch, others) = rest.split_at(1 + random.below(rest.len().min(40) as u64) as usize);
        outcomes.extend(machine.apply(batch).unwrap().outcomes);
        rest = others;
    }
    outcomes
}

#[test]
fn machine_matches_model() {
    let mut kinds = [0; 4];
    for seed in 0..150 {
        let steps = log(seed, LENGTH);
        let (mut group, mut model) = (Group::new(), Model::default());
        for (number, step) in steps.iter().enumerate() {
            let expected: Vec<_> = model.apply(step).into_iter().collect();
            let verdicts = group.apply(&[step.proposal()]);
            assert_eq!(verdicts, expected, "seed {seed}, step {number}: {step:?}");
            assert_eq!(group.now(), model.now);
            let expiring = group.machine.key_counts().unwrap().expiring.map(|all| all.keys);
            assert_eq!(expiring, Some(model.expiring()), "seed {seed}, step {number}: {step:?}");
            match verdicts.first() {
                Some(Verdict::Done(_)) => kinds[0] += 1,
                Some(Verdict::Retry) => kinds[1] += 1,
                Some(Verdict::Unknown) => kinds[2] += 1,
                Some(Verdict::DigestMismatch) => panic!("no client reuses a sequence number"),
                Some(Verdict::Closed { .. }) => panic!("no slot is closed"),
                Some(Verdict::Stale) | None => kinds[3] += 1,
            }
        }
        assert_eq!(contents(&group), model.contents(), "seed {seed}");
    }
    assert!(kinds.iter().all(|count| *count > 1_000), "the logs cover every verdict: {kinds:?}");
}

fn contents(group: &Group) -> Vec<(String, String)> {
    let text = |reply: Reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        batched => panic!("{batched:?}"),
    };
    let Reply::Array(keys) = group.query("KEYS *") else { panic!() };
    let mut all: Vec<_> = keys
        .into_iter()
        .map(text)
        .map(|key| (key.clone(), text(group.query(&format!("GET {key}")))))
        .collect();
    all.sort();
    all
}

#[test]
fn state_is_independent_of_batching() {
    for seed in 0..30 {
        let entries = entries(&log(seed, LENGTH));
        let mut random = Random::new(seed);
        let mut unbatched = Machine::open(MemStore::new()).unwrap();
        let mut expected = Vec::new();
        for entry in &entries {
            expected.extend(unbatched.apply(std::slice::from_ref(entry)).unwrap().outcomes);
        }
        for _ in 0..3 {
            let mut batched = open(MemStore::new(), &mut random);
            assert_eq!(apply_in_batches(&mut batched, &entries, &mut random), expected);
            assert_eq!(
                batched.state_hash().unwrap(),
                unbatched.state_hash().unwrap(),
                "seed {seed}"
            );
        }
    }
}

/// A crash loses the commits that the engine had not persisted. The engine recovers an earlier
/// commit, and log replay restores the rest.
#[test]
fn replay_restores_lost_commits() {
    for seed in 0..20 {
        let entries = entries(&log(seed, 4 * LENGTH));
        let mut random = Random::new(seed);
        let mut reference = Machine::open(MemStore::new()).unwrap();
        let expected = apply_in_batches(&mut reference, &entries, &mut random);

        let mut machine = open(MemStore::new(), &mut random);
        let mut persisted = MemStore::new();
        for _ in 0..12 {
            let from = machine.applied().index.0 as usize;
            let end = from + random.below((entries.len() - from) as u64 + 1) as usize;
            apply_in_batches(&mut machine, &entries[from..end], &mut random);
            if random.below(2) == 0 {
                persisted = machine.into_store();
            }
            machine = open(persisted.clone(), &mut random);
        }
        let from = machine.applied().index.0;
        let outcomes = apply_in_batches(&mut machine, &entries[from as usize..], &mut random);
        let tail: Vec<_> =
            expected.iter().filter(|outcome| outcome.index.0 > from).cloned().collect();
        assert_eq!(outcomes, tail, "seed {seed}: replies are the same the second time");
        assert_eq!(machine.state_hash().unwrap(), reference.state_hash().unwrap(), "seed {seed}");
    }
}

/// The stored slot and client tables stay proportional to their contents regardless of the log's
/// length, because old deltas are released.
#[test]
fn delta_log_stays_bounded() {
    let mut group = Group::new();
    group.machine = Machine::open(MemStore::new()).unwrap().with_delta_bytes_kept(1_000);
    let bytes = |group: &Group| -> usize {
        let rows = group.machine.store().rows().filter(|(key, _)| key[0] < 0x20);
        rows.map(|(key, row)| key.len() + row.weight()).sum()
    };
    let mut largest = 0;
    for seq in 1..=3_000 {
        let connection = seq % 5;
        let write = Write::new(connection, seq, &format!("SET key{} v", seq % 20));
        group.write(write.at(seq).proposal());
        largest = largest.max(bytes(&group));
        if seq % 500 == 0 {
            group.machine =
                Machine::open(group.machine.store().clone()).unwrap().with_delta_bytes_kept(1_000);
        }
    }
    // Rewriting 25 pages takes the credit of 12 KB of deltas, and a restart repeats that round.
    assert!(largest < 25_000, "{largest} bytes");
}

/// Restarts at every point while many pages are checkpointed. No delta that a page still needs may
/// be released.
#[test]
fn restart_recovers_from_any_checkpoint() {
    let mut random = Random::new(5);
    let mut group = Group::new();
    for round in 0..40 {
        let delta_bytes = [0, 500, 2_000][random.below(3) as usize];
        group.machine = group.reopened().with_delta_bytes_kept(delta_bytes);
        for _ in 0..random.below(80) {
            let connection = random.below(300);
            let seq = 1 + random.below(1 << 40);
            let request = format!("SET key{} v", random.below(1_000));
            group.write(Write::new(connection, seq, &request).low(1).at(round * 500).proposal());
        }
        assert_eq!(group.reopened().state_hash().unwrap(), group.hash(), "round {round}");
    }
}

/// A replica that installed a snapshot continues exactly like the replica that wrote the snapshot.
#[test]
fn snapshot_preserves_state() {
    for seed in 0..30 {
        let entries = entries(&log(seed, 2 * LENGTH));
        let mut random = Random::new(seed);
        let (before, after) = entries.split_at(random.below(entries.len() as u64) as usize + 1);
        let mut source = open(MemStore::new(), &mut random);
        apply_in_batches(&mut source, before, &mut random);
        let mut import = Import::new(MemStore::new()).unwrap();
        for chunk in source.export().unwrap() {
            import.feed(&chunk.unwrap()).unwrap();
        }
        let (store, applied) = import.finish().unwrap();
        assert_eq!(applied, source.applied());
        let mut target = open(store, &mut random);
        assert_eq!(target.state_hash().unwrap(), source.state_hash().unwrap(), "seed {seed}");
        assert_eq!(target.log_time(), source.log_time());
        let outcomes = apply_in_batches(&mut target, after, &mut random);
        assert_eq!(outcomes, apply_in_batches(&mut source, after, &mut random), "seed {seed}");
        assert_eq!(target.state_hash().unwrap(), source.state_hash().unwrap(), "seed {seed}");
    }
}

#[test]
fn state_hash_covers_all_state() {
    let mut hashes = Vec::new();
    let base = |group: &mut Group| {
        group.run("SET k v");
    };
    let changes: [fn(&mut Group); 7] = [
        |_| (),
        |group| drop(group.run("SET k w")),
        |group| drop(group.run("SET other v")),
        |group| drop(group.run("PEXPIRE k 100")),
        |group| drop(group.run("DEL absent")),
        |group| group.tick(1),
        |group| group.tick(0),
    ];
    for change in changes {
        let mut group = Group::new();
        base(&mut group);
        change(&mut group);
        hashes.push(group.hash());
    }
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), changes.len());
}

#[test]
fn rejects_non_contiguous_entries() {
    let entries = entries(&log(1, 10));
    for wrong in [&entries[1..3], &[entries[0].clone(), entries[2].clone()]] {
        let mut machine = Machine::open(MemStore::new()).unwrap();
        assert!(machine.apply(wrong).is_err());
        assert!(machine.apply(&entries[..1]).is_err(), "the machine stays failed");
    }
}

/// An undecodable entry must stop the replica with a descriptive error. Skipping it would make the
/// replica diverge.
#[test]
fn undecodable_entry_stops_machine() {
    let good = Write::new(1, 1, "SET k v").proposal().to_bytes();
    let mut random = Random::new(3);
    let mut rejected = 0;
    for round in 0..400 {
        let mut bytes = good.to_vec();
        if round % 2 == 0 {
            bytes.truncate(random.below(good.len() as u64) as usize);
        } else {
            let offset = random.below(good.len() as u64) as usize;
            bytes[offset] = random.below(256) as u8;
        }
        let mut machine = Machine::open(MemStore::new()).unwrap();
        let entry = (LogId::new(Term(1), Index(1)), Some(bytes.into()));
        match machine.apply(std::slice::from_ref(&entry)) {
            Ok(applied) => assert_eq!(applied.outcomes.len(), 1),
            Err(error) => {
                rejected += 1;
                assert!(error.to_string().contains("log entry 1"), "{error}");
                assert_eq!(machine.applied(), LogId::ZERO);
                assert!(machine.apply(&[entry]).is_err());
            }
        }
    }
    assert!(rejected > 100);
}
