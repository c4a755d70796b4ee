//! Prefetching: the rows that are prefetched are the rows that are then read.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kontiki_kv::Machine;
use kontiki_types::{Index, LogId, LogTime, Term};
use kontiki_values::{MemStore, MemView, Row, Store, StoreError, WriteSet};

use crate::support::group::{Write, read};

#[derive(Default)]
struct Accesses {
    prefetched: BTreeSet<Bytes>,
    read: BTreeSet<Bytes>,
}

/// A store that records the rows that are prefetched and read.
#[derive(Default)]
struct RecordingStore {
    rows: MemStore,
    accesses: Arc<Mutex<Accesses>>,
}

/// Returns whether a row holds key data, as opposed to machine metadata.
fn is_data_row(row: &[u8]) -> bool {
    row[0] >= 0x20
}

impl Store for RecordingStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        if is_data_row(key) {
            self.accesses.lock().unwrap().read.insert(Bytes::copy_from_slice(key));
        }
        self.rows.get(key)
    }

    fn prefetch(&self, key: &[u8]) {
        self.accesses.lock().unwrap().prefetched.insert(Bytes::copy_from_slice(key));
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.rows.range(from, to, limit)
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        self.rows.commit(batch, applied)
    }

    fn applied(&self) -> LogId {
        self.rows.applied()
    }

    fn view(&self) -> Result<MemView, StoreError> {
        self.rows.view()
    }
}

#[test]
fn prefetched_rows_match_reads() {
    let accesses = Arc::new(Mutex::new(Accesses::default()));
    let store = RecordingStore { accesses: Arc::clone(&accesses), ..RecordingStore::default() };
    let mut machine = Machine::open(store).unwrap();
    let take = || std::mem::take(&mut *accesses.lock().unwrap());
    let rounds = [&["SET a 1", "MSET b 1 c 2"][..], &["SET a 2", "APPEND b 3", "INCR c", "DEL d"]];
    for (round, requests) in (0..).zip(rounds) {
        let first = machine.applied().index.0 + 1;
        let ids = (first..).map(|index| LogId::new(Term(1), Index(index)));
        let write = |(number, request): (u64, &&str)| {
            Write::new(round * 100 + number, 1, request).proposal().to_bytes()
        };
        let entries: Vec<_> = ids.zip((0..).zip(requests).map(write).map(Some)).collect();
        take();
        machine.prefetch_replaced(&entries);
        assert!(accesses.lock().unwrap().read.is_empty(), "prefetching must not read");
        machine.apply(&entries).unwrap();
        let Accesses { prefetched, read } = take();
        assert_eq!(prefetched, read, "{requests:?}");
        assert!(prefetched.len() >= 3);
    }
    let read = read("MGET a b");
    machine.prefetch(&read);
    machine.query(&read, LogTime(0)).unwrap();
    let Accesses { prefetched, read } = take();
    assert_eq!((&prefetched, prefetched.len()), (&read, 2));
}
