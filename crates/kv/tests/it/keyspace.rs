//! Whole-keyspace commands: their replies and their cost, beside other databases and when a
//! transaction repeats them.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_commands::command::{self, Parsed, Read, ScanPosition};
use kontiki_commands::table::parse_in;
use kontiki_commands::{Access, Base, Proposal};
use kontiki_kv::{Machine, QueryAnswer, Verdict};
use kontiki_types::{Index, LogId, LogTime, Slot, Term, key_in};
use kontiki_values::{MemStore, MemView, Reply, Row, Store, StoreError, WriteSet};

use crate::speculation::entry_on;
use crate::support::group::{Group, Write, args};
use crate::support::requests::Random;

/// A store that counts the rows of range reads.
struct MeteredStore(MemStore, Cell<usize>);

impl Store for MeteredStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.0.get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.0.range(from, to, limit).inspect(|rows| self.1.update(|count| count + rows.len()))
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        self.0.commit(batch, applied)
    }

    fn applied(&self) -> LogId {
        self.0.applied()
    }

    fn view(&self) -> Result<MemView, StoreError> {
        self.0.view()
    }
}

struct Replica(Machine<MeteredStore>);

impl Base for Replica {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.inspect(look).is_ok()
    }
}

impl Replica {
    /// Creates a replica on which these commands have run.
    fn after(commands: Vec<Parsed>) -> Self {
        let mut group = Group::upgraded();
        group.execute(&exec(commands));
        let store = MeteredStore(group.machine.store().clone(), Cell::new(0));
        Self(Machine::open(store).unwrap())
    }

    /// Returns the number of rows scanned since the last call.
    fn scanned(&self) -> usize {
        self.0.store().1.take()
    }

    /// Executes transactions speculatively as one batch, applies it, and returns their replies.
    fn run(&mut self, transactions: Vec<Vec<Parsed>>) -> Vec<Reply> {
        let first = self.0.applied().index.0 * 100;
        let write = |(client, it)| Write::from_command(client, 1, Slot::default(), &exec(it));
        let writes: Vec<Write> = (first..).zip(transactions).map(write).collect();
        let entry: Proposal = entry_on(self, 0, &writes);
        let id = LogId::new(Term(1), self.0.applied().index.next());
        let outcomes = self.0.apply(&[(id, Some(entry.to_bytes()))]).unwrap().outcomes;
        let reply = |verdict| match verdict {
            Verdict::Done(reply) => reply,
            other => panic!("{other:?}"),
        };
        outcomes.into_iter().map(|outcome| reply(outcome.verdict)).collect()
    }

    fn query(&self, database: u8, request: &str) -> Reply {
        let read: Read = match command(database, request) {
            Parsed::Read(read) => read,
            write => panic!("{write:?}"),
        };
        match self.0.query(&read, LogTime(0)).unwrap() {
            QueryAnswer::Reply(reply) => reply,
            other => panic!("{other:?}"),
        }
    }
}

fn command(database: u8, request: &str) -> Parsed {
    parse_in(database, &args(request), 7).unwrap()
}

fn exec(commands: Vec<Parsed>) -> command::Write {
    command::Write::Exec { watched: Vec::new(), commands }
}

fn sets(database: u8, prefix: &str, count: usize) -> Vec<Parsed> {
    (0..count).map(|nth| command(database, &format!("SET {prefix}{nth} x"))).collect()
}

/// The names of each database's keys.
#[derive(Default)]
struct Model([BTreeSet<String>; 3]);

impl Model {
    /// Returns a database's keys from `from` on, in scan order, with their positions.
    fn scan(&self, database: u8, from: ScanPosition) -> Vec<(ScanPosition, Reply)> {
        let position = |name: &String| ScanPosition::of(&key_in(database, name.as_bytes()));
        let mut names: Vec<_> = self.0[usize::from(database)].iter().collect();
        names.retain(|name| position(name) >= from);
        names.sort_by_key(|name| position(name));
        names.into_iter().map(|name| (position(name), Reply::Bulk(name.clone().into()))).collect()
    }

    fn assert_matches(&self, replica: &Replica, round: impl std::fmt::Display) {
        for database in 0..3 {
            let keys = self.scan(database, ScanPosition::START).into_iter().map(|(_, key)| key);
            let expected = Reply::Array(keys.collect());
            assert_eq!(replica.query(database, "KEYS *"), expected, "round {round}");
        }
        let counted = replica.0.key_counts().unwrap().others;
        let expected = [1, 2].map(|database| self.0[database].len() as u64);
        assert_eq!([counted[1].keys, counted[2].keys], expected, "round {round}");
    }

    /// Executes a random command, and returns it with its reply.
    fn step(&mut self, random: &mut Random) -> (Parsed, Reply) {
        let database = random.below(3) as u8;
        // Some slots have many keys, and the databases share some slots but not others.
        let name = match random.below(3) {
            0 => format!("{{{}}}{}", random.below(3), random.below(12)),
            1 => format!("{}", random.below(40)),
            _ => format!("{database}:{}", random.below(40)),
        };
        let keys = &mut self.0[usize::from(database)];
        let names = |keys: Vec<(_, Reply)>| Reply::Array(keys.into_iter().map(|it| it.1).collect());
        let (request, reply) = match random.below(200) {
            0 => {
                keys.clear();
                ("FLUSHDB".to_owned(), Reply::Ok)
            }
            1 => {
                self.0.swap(0, 1);
                ("SWAPDB 0 1".to_owned(), Reply::Ok)
            }
            2..80 => {
                keys.insert(name.clone());
                (format!("SET {name} x"), Reply::Ok)
            }
            80..140 => (format!("DEL {name}"), Reply::Integer(keys.remove(&name).into())),
            140..160 => ("DBSIZE".to_owned(), Reply::Integer(keys.len() as i64)),
            160..170 => ("KEYS *".to_owned(), names(self.scan(database, ScanPosition::START))),
            _ => {
                let (cursor, count) = (random.below(4) << 51, random.pick(&[1, 2, 10]));
                let mut found = self.scan(database, ScanPosition::from_cursor(cursor));
                let next = found.get(count).map_or(0, |(position, _)| position.cursor() >> 22);
                found.truncate(count);
                let reply = vec![Reply::Bulk(next.to_string().into()), names(found)];
                (format!("SCAN {cursor} COUNT {count}"), Reply::Array(reply))
            }
        };
        (command(database, &request), reply)
    }
}

#[test]
fn batches_of_transactions_match_a_model() {
    let (mut random, mut model) = (Random(5), Model::default());
    let mut replica = Replica::after(Vec::new());
    for round in 0..kontiki_testkit::form::scaled(1000, 60) {
        let transaction = |_| -> (Vec<Parsed>, Vec<Reply>) {
            (0..1 + random.below(40)).map(|_| model.step(&mut random)).unzip()
        };
        let (commands, replies): (Vec<_>, Vec<_>) = (0..3).map(transaction).unzip();
        let expected: Vec<Reply> = replies.into_iter().map(Reply::Array).collect();
        assert_eq!(replica.run(commands), expected, "round {round}");
        model.assert_matches(&replica, round);
    }
}

#[test]
fn small_database_is_not_scanned_through_a_large_one() {
    for (small, large) in [(0, 1), (1, 0), (1, 2)] {
        let mut replica = Replica::after([sets(small, "", 3), sets(large, "{tag}", 3000)].concat());
        for (database, request) in
            [(small, "KEYS *"), (small, "SCAN 0"), (small, "RANDOMKEY"), (3, "SCAN 0")]
        {
            replica.query(database, request);
            assert!(replica.scanned() < 300, "{request} in {database}, beside {large}");
        }
        replica.run(vec![vec![command(small, "FLUSHDB")]]);
        assert!(replica.scanned() < 300, "FLUSHDB in {small}, beside {large}");
        assert_eq!(replica.query(small, "DBSIZE"), Reply::Integer(0));
        assert_eq!(replica.query(large, "DBSIZE"), Reply::Integer(3000));
    }
}

#[test]
fn repeated_reads_scan_the_store_once() {
    for request in ["DBSIZE", "KEYS absent", "SCAN 0"] {
        let scanned = |times: usize| {
            let mut replica = Replica::after([sets(0, "", 30), sets(1, "", 30)].concat());
            let step = |nth| [command(0, &format!("SET new{nth} x")), command(0, request)];
            replica.run(vec![(0..times).flat_map(step).collect()]);
            replica.scanned()
        };
        assert_eq!(scanned(200), scanned(1), "{request}");
    }
}

/// A script that deletes keys by pattern must not step over its earlier deletions.
#[test]
fn deleting_while_scanning_is_linear() {
    const KEYS: usize = 2000;
    let mut replica = Replica::after(sets(0, "", KEYS));
    let mut model = Model::default();
    model.0[0].extend((0..KEYS).map(|nth| nth.to_string()));
    let keys = model.scan(0, ScanPosition::START);
    let page = |page: &[(ScanPosition, Reply)]| {
        let delete = |(_, name): &(_, Reply)| match name {
            Reply::Bulk(name) => parse_in(0, &["DEL".into(), name.clone()], 0).unwrap(),
            other => panic!("{other:?}"),
        };
        let scan = command(0, &format!("SCAN {} COUNT 10", page[0].0.cursor()));
        [scan].into_iter().chain(page.iter().map(delete)).collect::<Vec<_>>()
    };
    replica.run(vec![keys.chunks(10).flat_map(page).collect()]);
    assert!(replica.scanned() < 2 * KEYS);
    assert_eq!(replica.query(0, "DBSIZE"), Reply::Integer(0));
}

/// Beyond the first 128, they are logged key by key.
#[test]
fn repeated_flushes_and_swaps_match_a_model() {
    let (mut random, mut model) = (Random(9), Model::default());
    let mut replica = Replica::after(Vec::new());
    for round in 0..kontiki_testkit::form::scaled(300, 20) {
        let mut steps = vec![(command(5, "FLUSHDB"), Reply::Ok); 126];
        for _ in 0..random.below(200) {
            let (one, other) = (random.below(3) as usize, random.below(3) as usize);
            steps.push(match random.below(60) {
                0 => {
                    model = Model::default();
                    (command(0, "FLUSHALL"), Reply::Ok)
                }
                1..4 => {
                    model.0[one].clear();
                    (command(one as u8, "FLUSHDB"), Reply::Ok)
                }
                4..10 => {
                    model.0.swap(one, other);
                    (command(one as u8, &format!("SWAPDB {one} {other}")), Reply::Ok)
                }
                _ => model.step(&mut random),
            });
        }
        let (commands, replies): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        assert_eq!(replica.run(vec![commands]), [Reply::Array(replies)], "round {round}");
        model.assert_matches(&replica, round);
    }
}

#[test]
fn swaps_logged_by_key_keep_values_and_deadlines() {
    let setup = ["RPUSH list a", "SET string x PXAT 9000000000000"];
    let mut replica = Replica::after(setup.map(|request| command(0, request)).to_vec());
    let step = |nth: usize| [command(nth as u8 % 2, "RPUSH list b"), command(0, "SWAPDB 0 1")];
    replica.run(vec![(0..201).flat_map(step).chain([command(0, "SWAPDB 1 2")]).collect()]);
    assert_eq!(replica.query(2, "LLEN list"), Reply::Integer(202));
    assert_eq!(replica.query(2, "GET string"), Reply::Bulk("x".into()));
    assert_eq!(replica.query(2, "PEXPIRETIME string"), Reply::Integer(9_000_000_000_000));
}

/// Replicas replay these without a budget.
#[test]
fn repeated_flushes_and_swaps_cost_only_their_keys() {
    for request in ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SCRIPT FLUSH"] {
        let scanned = |times: usize| {
            let mut replica = Replica::after([sets(0, "", 1), sets(2, "", 3)].concat());
            let replies = replica.run(vec![vec![command(0, request); times]]);
            assert_eq!(replies, [Reply::Array(vec![Reply::Ok; times])], "{request}");
            replica.scanned()
        };
        assert_eq!(scanned(5000), scanned(200), "{request}");
    }
    let mut replica = Replica::after(sets(0, "", 100));
    let [reply] = &replica.run(vec![vec![command(0, "SWAPDB 0 1"); 1001]])[..] else { panic!() };
    assert!(format!("{reply:?}").contains("command-work-max"), "{reply:?}");
    assert_eq!(replica.query(0, "DBSIZE"), Reply::Integer(100));
}
