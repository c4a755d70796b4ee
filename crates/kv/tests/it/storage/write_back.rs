//! Write-back and the key table must be invisible: a machine that uses them, through evictions,
//! rollbacks and crashes, equals one that commits every entry and caches nothing.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::{Proposal, command};
use kontiki_kv::{Machine, QueryAnswer};
use kontiki_types::{Index, LogId, LogTime, Term};
use kontiki_values::store::{TableLimits, TableUsage};
use kontiki_values::{MemStore, MemView, PageRows, Row, Store, StoreError, WriteSet};

use crate::support::group::{Group, parsed, read, write};
use crate::support::random_log::{Random, log};

/// A store that never asks for a commit, with the size of its key table.
struct PatientStore(MemStore, usize);

impl Store for PatientStore {
    type View = MemView;

    fn report_usage(&self, _: TableUsage) -> TableLimits {
        TableLimits { may_defer: true, cached_bytes_max: self.1 }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.0.get(key)
    }

    fn page_rows(&self) -> Option<Arc<dyn PageRows>> {
        self.0.page_rows()
    }

    fn page_failure(&self) -> Option<StoreError> {
        self.0.page_failure()
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.0.range(from, to, limit)
    }

    /// Serializes the rows, as a flush does.
    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        for row in batch.iter_mut().filter_map(|(_, row)| row.as_mut()) {
            *row = row.to_bytes().into();
        }
        self.0.commit(batch, applied)
    }

    fn applied(&self) -> LogId {
        self.0.applied()
    }

    fn view(&self) -> Result<MemView, StoreError> {
        self.0.view()
    }
}

fn open(store: MemStore, random: &mut Random) -> Machine<PatientStore> {
    let table_bytes = [0, 1500, 1 << 30][random.below(3) as usize];
    let machine = Machine::open(PatientStore(store, table_bytes)).unwrap();
    let mut machine = machine.with_delta_bytes_kept([0, 300, 16 << 10][random.below(3) as usize]);
    machine.enable_write_back();
    machine
}

/// Applies the rest of the reference's log.
fn catch_up(machine: &mut Machine<PatientStore>, reference: &Group) {
    machine.apply(&reference.log[machine.applied().index.0 as usize..]).unwrap();
}

/// Sometimes commits or crashes.
fn disturb(mut machine: Machine<PatientStore>, random: &mut Random) -> Machine<PatientStore> {
    match random.below(40) {
        0 | 1 => machine.commit().unwrap(),
        2 => return open(machine.into_store().0, random),
        _ => {}
    }
    machine
}

fn check_stored(mut machine: Machine<PatientStore>, reference: &Group, seed: u64) {
    catch_up(&mut machine, reference);
    machine.commit().unwrap();
    assert_eq!(Group::with_store(machine.into_store().0).hash(), reference.hash(), "seed {seed}");
}

#[test]
fn strings_and_sessions_match_write_through() {
    for seed in 0..20 {
        let (mut random, mut reference) = (Random::new(seed), Group::new());
        let mut machine = open(MemStore::new(), &mut random);
        for (index, step) in (1..).zip(log(seed, 400)) {
            catch_up(&mut machine, &reference);
            let entry = (LogId::new(Term(1), Index(index)), Some(step.proposal().to_bytes()));
            let outcomes = machine.apply(&[entry]).unwrap().outcomes;
            assert_eq!(outcomes, reference.try_apply(&[step.proposal()]).unwrap(), "seed {seed}");
            machine = disturb(machine, &mut random);
        }
        check_stored(machine, &reference, seed);
    }
}

/// Returns a command on a few paged collections, which share a slot.
fn collection_command(random: &mut Random) -> String {
    let (key, other) = [(0, 1), (1, 0)][random.below(2) as usize];
    let (kind, number) = (["z", "l", "h"][random.below(3) as usize], random.below(400));
    let member = |number: u64| format!("{number:0400}");
    let count = [1, 1, 4, 60][random.below(4) as usize];
    let mut pairs = || {
        let pair = |_| format!(" {} {}", random.below(400), member(random.below(400)));
        (0..count).map(pair).collect::<String>()
    };
    let pairs = pairs();
    match random.below(100) {
        0..25 => format!("ZADD {{a}}z{key}{pairs}"),
        25..40 => format!("RPUSH {{a}}l{key}{pairs}"),
        40..55 => format!("HSET {{a}}h{key}{pairs}"),
        55..63 => format!("ZREM {{a}}z{key}{pairs}"),
        63..71 => format!("HDEL {{a}}h{key}{pairs}"),
        71..79 => format!("LPOP {{a}}l{key} {count}"),
        79..83 => format!("ZPOPMIN {{a}}z{key} {count}"),
        83..87 => format!("LSET {{a}}l{key} {count} {}", member(number)),
        87..91 => format!("COPY {{a}}{kind}{key} {{a}}{kind}{other} REPLACE"),
        91..93 => format!("RENAME {{a}}{kind}{key} {{a}}{kind}{other}"),
        93..97 => format!("PEXPIRE {{a}}{kind}{key} {number}"),
        99 if key == 0 => "FLUSHALL".to_owned(),
        _ => format!("DEL {{a}}{kind}{key}"),
    }
}

#[test]
fn paged_collections_match_write_through() {
    const READS: [&str; 4] = ["ZRANGE {a}z0 20 40", "LRANGE {a}l1 -9 -1", "HGET {a}h0 7", "KEYS *"];
    for seed in 0..6 {
        let (mut random, mut reference) = (Random::new(seed), Group::upgraded());
        let mut machine = open(MemStore::new(), &mut random);
        for step in 0..300 {
            if random.below(8) == 0 {
                let mut commands: Vec<_> =
                    (0..4).map(|_| parsed(&collection_command(&mut random))).collect();
                let rolls_back = random.below(2) == 0;
                let add = format!("SADD s {}", "x".repeat(100_000));
                let excessive = ["KEYS *", &add, "SRANDMEMBER s -10000"].map(parsed);
                commands.extend(excessive.into_iter().filter(|_| rolls_back));
                let reply =
                    reference.execute(&command::Write::Exec { watched: Vec::new(), commands });
                assert_eq!(
                    matches!(reply, kontiki_values::Reply::Error(_)),
                    rolls_back,
                    "{reply:?}"
                );
            } else {
                reference.execute(&write(&collection_command(&mut random)));
            }
            if step % 16 == 0 {
                reference.apply(&[Proposal::tick(LogTime(4 * step))]);
            }
            catch_up(&mut machine, &reference);
            let query = read(READS[random.below(31) as usize / 10]);
            let expected = reference.machine.query(&query, LogTime(0)).unwrap();
            assert_eq!(machine.query(&query, LogTime(0)).unwrap(), expected, "seed {seed}");
            if random.below(30) == 0 {
                assert_eq!(machine.state_hash().unwrap(), reference.hash(), "seed {seed}");
            }
            machine = disturb(machine, &mut random);
        }
        check_stored(machine, &reference, seed);
    }
}

/// The count of a union is never cached.
#[test]
fn cached_cardinalities_follow_their_keys() {
    let (mut random, mut reference) = (Random::new(1), Group::upgraded());
    let mut machine = open(MemStore::new(), &mut random);
    for step in 0..200 {
        let (key, other) = [("{a}0", "{a}1"), ("{a}1", "{a}0")][random.below(2) as usize];
        let elements: String = (0..random.below(900)).map(|it| format!(" {step}-{it}")).collect();
        reference.run(&match random.below(12) {
            0 => format!("DEL {key}"),
            1 => format!("RENAME {other} {key}"),
            2 => format!("PFMERGE {key} {other}"),
            3 => format!("SETRANGE {key} {} x", 16 + random.below(500)),
            _ => format!("PFADD {key}{elements}"),
        });
        catch_up(&mut machine, &reference);
        for key in [key, other, key] {
            let expected = QueryAnswer::Reply(reference.query(&format!("PFCOUNT {key} {key}")));
            let count = machine.query(&read(&format!("PFCOUNT {key}")), LogTime(0)).unwrap();
            assert_eq!(count, expected, "step {step}");
        }
        machine = disturb(machine, &mut random);
    }
}

#[test]
fn commits_deletions_when_quiet_or_large() {
    let (mut reference, mut machine) =
        (Group::upgraded(), open(MemStore::new(), &mut Random::new(0)));
    let mut commits_after = |requests: &[&str]| {
        requests.iter().for_each(|request| drop(reference.run(request)));
        catch_up(&mut machine, &reference);
        let has_committed = machine.commit_if_quiet().unwrap();
        assert_eq!(machine.export().unwrap().applied() == machine.applied(), has_committed);
        has_committed
    };
    assert!(!commits_after(&["SETRANGE a 3000000 x", "SETRANGE b 3000000 x"]));
    assert!(!commits_after(&["SET c 1"]));
    assert!(commits_after(&["DEL c"]));
    assert!(commits_after(&["SETRANGE c 100000 x", "DEL a b"]));
}
