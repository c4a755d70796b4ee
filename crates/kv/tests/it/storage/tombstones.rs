//! Scan costs in a store with many tombstones. An LSM engine steps over them until compaction, and
//! each seek costs as much as dozens of rows.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_kv::{Machine, SizeEstimate, SizeEstimator};
use kontiki_types::{Index, LogId, LogTime, SLOTS, Slot, Term};
use kontiki_values::{MemStore, MemView, Row, Store, StoreError, WriteSet};

use crate::support::group::{Group, Write};

const KEYS: u64 = 2000;

/// A store that keeps a tombstone for each deleted row.
#[derive(Default)]
struct TombstoneStore {
    rows: MemStore,
    deleted: BTreeSet<Bytes>,
    reads: Arc<ReadStats>,
}

/// The number of range reads, and of tombstones that they stepped over.
#[derive(Default)]
struct ReadStats {
    count: AtomicUsize,
    deleted: AtomicUsize,
}

impl ReadStats {
    fn take(&self) -> (usize, usize) {
        (self.count.swap(0, Ordering::Relaxed), self.deleted.swap(0, Ordering::Relaxed))
    }
}

impl Store for TombstoneStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.rows.get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        let found = self.rows.range(from, to, limit)?;
        let last = found.last().filter(|_| found.len() == limit).map(|(last, _)| &last[..]);
        let bounds = (Bound::Included(from), Bound::Excluded(last.unwrap_or(to)));
        let deleted = if from < to { self.deleted.range::<[u8], _>(bounds).count() } else { 0 };
        self.reads.count.fetch_add(1, Ordering::Relaxed);
        self.reads.deleted.fetch_add(deleted, Ordering::Relaxed);
        Ok(found)
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        for (key, row) in batch.iter() {
            match row {
                Some(_) => self.deleted.remove(key),
                None => self.deleted.insert(key.clone()),
            };
        }
        self.rows.commit(batch, applied)
    }

    fn applied(&self) -> LogId {
        self.rows.applied()
    }

    fn view(&self) -> Result<MemView, StoreError> {
        self.rows.view()
    }
}

fn apply(machine: &mut Machine<TombstoneStore>, proposals: impl Iterator<Item = Proposal>) {
    let first = machine.applied().index.0 + 1;
    let ids = (first..).map(|index| LogId::new(Term(1), Index(index)));
    let entries: Vec<_> = ids.zip(proposals.map(|proposal| Some(proposal.to_bytes()))).collect();
    machine.apply(&entries).unwrap();
}

#[test]
fn scans_skip_tombstones_and_share_reads() {
    let reads = Arc::new(ReadStats::default());
    let store = TombstoneStore { reads: Arc::clone(&reads), ..TombstoneStore::default() };
    let mut machine = Machine::open(store).unwrap();
    machine.defer_gc(true);
    let slots: Vec<Slot> = (0..SLOTS).filter_map(Slot::new).collect();
    for round in 0..3 {
        let set = |number| Write::new(round * KEYS + number, 1, &format!("SET key:{number} value"));
        apply(&mut machine, (0..KEYS).map(|number| set(number).proposal()));
        reads.take();
        let mut estimator = SizeEstimator::default();
        let estimate = machine.estimate_size(&slots, &mut estimator, u64::MAX, usize::MAX).unwrap();
        assert_eq!(estimate, SizeEstimate::Light);
        let (count, deleted) = reads.take();
        assert_eq!(deleted, 0, "scan of live rows, round {round}");
        assert!(round > 0 || count < 100, "{count} range reads of {KEYS} keys");

        apply(&mut machine, [Write::new(1 << 20 | round, 1, "FLUSHALL").proposal()].into_iter());
        reads.take();
        let mut steps = 1;
        while machine.run_gc_step().unwrap() {
            steps += 1;
        }
        let (count, deleted) = reads.take();
        assert_eq!(deleted, 0, "garbage collection, round {round}");
        assert!(round > 0 || count < 100, "{count} range reads to delete {KEYS} rows");
        assert!(count <= 9 * steps, "{count} range reads in {steps} steps");
        assert_eq!(machine.dead_rows().unwrap(), 0);
    }
}

#[test]
fn mass_expiry_does_not_rescan_tombstones() {
    const EXPIRING: u64 = 5000;
    let reads = Arc::new(ReadStats::default());
    let store = TombstoneStore { reads: Arc::clone(&reads), ..TombstoneStore::default() };
    let mut machine = Machine::open(store).unwrap();
    let set = |number| Write::new(number, 1, &format!("SET key:{number} value PXAT 100"));
    apply(&mut machine, (0..EXPIRING).map(|number| set(number).proposal()));
    let mut client = EXPIRING;
    while machine.next_due().is_some() {
        client += 1;
        reads.take();
        let write = Write::new(client, 1, "SET other value").at(200).proposal();
        apply(&mut machine, [Proposal::tick(LogTime(200)), write].into_iter());
        machine.key_counts().unwrap();
        let (count, deleted) = reads.take();
        assert!(count < 8 && deleted == 0, "{count} range reads over {deleted} tombstones");
    }
    assert_eq!((machine.expired(), machine.key_counts().unwrap().keys), (EXPIRING, 1));
}

#[test]
fn key_counts_of_other_databases_read_no_rows() {
    let reads = Arc::new(ReadStats::default());
    let store = TombstoneStore { reads: Arc::clone(&reads), ..TombstoneStore::default() };
    let mut machine = Machine::open(store).unwrap();
    let mut client = 0;
    let mut run = |machine: &mut Machine<TombstoneStore>, lines: Vec<String>| {
        let proposals = lines.iter().map(|line| {
            client += 1;
            Write::new(client, 1, line).proposal()
        });
        apply(machine, proposals);
    };
    let counts = |machine: &Machine<TombstoneStore>| {
        reads.take();
        let others = machine.key_counts().unwrap().others;
        assert_eq!(reads.take(), (0, 0));
        [1, 2].map(|database| (others[database].keys, others[database].expiring))
    };
    for number in 0..300 {
        let expiry = if number % 3 == 0 { " PX 900000" } else { "" };
        run(&mut machine, vec![format!("SET k{number} v{expiry}"), format!("MOVE k{number} 1")]);
    }
    assert_eq!(counts(&machine), [(300, 100), (0, 0)]);
    run(&mut machine, vec!["SWAPDB 1 2".into()]);
    assert_eq!(counts(&machine), [(0, 0), (300, 100)]);
    let mut machine = Machine::open(machine.into_store()).unwrap();
    assert_eq!(counts(&machine), [(0, 0), (300, 100)]);
    run(&mut machine, vec!["SET k v".into(), "COPY k k DB 1".into()]);
    assert_eq!(counts(&machine), [(1, 0), (300, 100)]);
    run(&mut machine, vec!["FLUSHALL".into()]);
    assert_eq!(counts(&machine), [(0, 0), (0, 0)]);
}

/// The expiry cursor is lost on restart, so it must not affect which rows are deleted.
#[test]
fn expiry_is_independent_of_restarts() {
    let elements = vec!["x".repeat(1000); 40].join(" ");
    let mut group = Group::new();
    for number in 0..200 {
        match number % 10 {
            0 => group.run(&format!("RPUSH key:{number} {elements}")),
            _ => group.run(&format!("SET key:{number} value")),
        };
        group.run(&format!("PEXPIREAT key:{number} 100"));
    }
    let mut restarted = Group::with_store(group.machine.store().clone());
    for client in 0..100 {
        // Rows are inserted into the range that the cursor has passed only while log time equals
        // the expiry.
        let request = if client % 3 == 0 { "SET new value PXAT 100" } else { "SET other value" };
        let write = Write::new(client, 1, request).at(100).proposal();
        group.write(write.clone());
        restarted.write(write);
        assert_eq!((group.hash(), group.rows()), (restarted.hash(), restarted.rows()));
        restarted.machine = restarted.reopened();
    }
    assert_eq!(group.machine.next_due(), None);
}
