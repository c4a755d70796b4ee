//! Lazy loading: commands on large collections read only the pages that they need.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kontiki_commands::{Access, Base, Proposal, command};
use kontiki_kv::{Machine, QueryAnswer, ReadResult, Verdict};
use kontiki_types::{Index, LogId, LogTime, Slot, Term};
use kontiki_values::{MemStore, MemView, PageRows, Reply, Row, Store, StoreError, WriteSet};

use crate::speculation::{entry_on, write};
use crate::support::group::{Group, Write, bulk, parsed, read};

/// The number of elements per large collection, which yields over 900 pages.
const ELEMENTS: usize = 30_000;

/// A store that counts page reads.
struct CountingStore {
    rows: MemStore,
    pages: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct CountingPages(Arc<dyn PageRows>, Arc<AtomicUsize>);

impl PageRows for CountingPages {
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(key)
    }

    fn has_failed(&self, error: StoreError) {
        self.0.has_failed(error);
    }
}

impl Store for CountingStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.rows.get(key)
    }

    fn page_rows(&self) -> Option<Arc<dyn PageRows>> {
        Some(Arc::new(CountingPages(self.rows.page_rows()?, Arc::clone(&self.pages))))
    }

    fn page_failure(&self) -> Option<StoreError> {
        self.rows.page_failure()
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

/// A replica after a restart: no page is in memory.
struct ColdReplica(Machine<CountingStore>);

impl ColdReplica {
    fn from_group(group: &Group) -> Self {
        let rows = group.machine.store().rows();
        let mut rows: WriteSet =
            rows.map(|(key, row)| (key.clone(), Some(row.to_bytes().into()))).collect();
        let mut store = CountingStore { rows: MemStore::new(), pages: Arc::default() };
        store.commit(&mut rows, group.machine.applied()).unwrap();
        Self(Machine::open(store).unwrap())
    }

    /// Returns how many pages were read since the last call.
    fn pages(&self) -> usize {
        self.0.store().pages.swap(0, Ordering::Relaxed)
    }

    fn apply(&mut self, proposal: &Proposal) -> Verdict {
        let id = LogId::new(Term(1), self.0.applied().index.next());
        let mut outcomes = self.0.apply(&[(id, Some(proposal.to_bytes()))]).unwrap().outcomes;
        outcomes.remove(0).verdict
    }
}

impl Base for ColdReplica {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.inspect(look).is_ok()
    }
}

/// Runs `command` with the arguments that `arguments` gives for every element.
fn fill(group: &mut Group, command: &str, arguments: impl Fn(usize, String) -> String) {
    let all: Vec<_> =
        (0..ELEMENTS).map(|index| arguments(index, format!("element-number-{index:06}"))).collect();
    for chunk in all.chunks(5000) {
        group.run(&format!("{command} {}", chunk.join(" ")));
    }
}

#[test]
fn selective_search_is_inline_and_wide_one_offloaded() {
    let mut group = Group::new();
    fill(&mut group, "RPUSH list", |_, element| element);
    fill(&mut group, "SADD set", |_, element| element);
    // A grid of 200 by 150 points, a tenth of a degree apart.
    let tenths = |tenths: usize| tenths as f64 / 10.0;
    fill(&mut group, "GEOADD geo", |index, element| {
        format!("{} {} {element}", tenths(index % 200), tenths(index / 200))
    });
    group.run("SADD few element-number-000007 element-number-020000 other");
    let cold = ColdReplica::from_group(&group);
    let ask = |request| cold.0.query_or_offload(&read(request), LogTime(0)).unwrap();
    let expected = |request| group.machine.query(&read(request), LogTime(0)).unwrap();
    for request in [
        "LPOS list element-number-000100",
        "LPOS list element-number-029900 RANK -1",
        "LPOS list absent COUNT 0 MAXLEN 100",
        "SINTERCARD 2 set few",
        "SINTERCARD 2 set set LIMIT 10",
        "SINTER set few",
        "ZINTERCARD 2 geo few",
        "ZINTERCARD 2 geo set LIMIT 10",
        "ZINTER 2 few geo",
        "GEOSEARCH geo FROMLONLAT 10 7 BYRADIUS 20 km ASC",
        "GEOSEARCH geo FROMMEMBER element-number-015100 BYBOX 30 30 km",
        "GEOSEARCH geo FROMLONLAT 10 7 BYRADIUS 5000 km COUNT 3 ANY",
        "GEORADIUS geo 10 7 20 km",
        "GEORADIUSBYMEMBER_RO geo element-number-015100 20 km",
    ] {
        // The machine keeps the last collection that it has read.
        ask("EXISTS other");
        let ReadResult::Inline(answer) = ask(request) else { panic!("{request} was offloaded") };
        let pages = cold.pages();
        assert!((1..200).contains(&pages), "{request}: {pages} pages");
        assert_eq!(answer, expected(request), "{request}");
    }
    for request in [
        "LPOS list absent",
        "LPOS list element-number-000100 COUNT 0",
        "SINTERCARD 2 set set",
        "ZINTERCARD 2 geo set",
        "GEOSEARCH geo FROMLONLAT 10 7 BYRADIUS 5000 km COUNT 3",
    ] {
        let ReadResult::Offloaded(offloaded) = ask(request) else {
            panic!("{request} was not offloaded")
        };
        assert_eq!(QueryAnswer::Reply(offloaded.answer().unwrap()), expected(request), "{request}");
    }
}

#[test]
fn script_loads_pages_only_for_elements() {
    let mut group = Group::new();
    fill(&mut group, "RPUSH list", |_, element| element);
    let mut cold = ColdReplica::from_group(&group);
    for requests in [
        &["EXISTS list", "TYPE list", "EXPIRE list 100", "TTL list", "PERSIST list"][..],
        &["UNLINK list"],
        &["SET list value"],
        &["COPY list copy", "RENAME list other", "MOVE other 1"],
    ] {
        entry_on(&cold, 0, &[write(1, requests)]);
        assert_eq!(cold.pages(), 0, "{requests:?}");
    }
    let renames = write(1, &["RENAME list other"]);
    let entry = entry_on(&cold, 0, &[renames, write(2, &["RPOP other"])]);
    assert!(cold.0.takes_long(&entry.to_bytes()));
    assert_eq!(cold.apply(&entry), Verdict::Done(Reply::Array(vec![Reply::Ok])));
    let last = cold.0.query(&read("LINDEX other -1"), LogTime(0)).unwrap();
    assert_eq!(last, QueryAnswer::Reply(bulk("element-number-029998")));
}

/// Also covers the first deadline of a hash, and a backlog of expired fields.
#[test]
fn field_expiry_reads_few_pages() {
    let mut group = Group::upgraded();
    fill(&mut group, "HSET hash", |_, field| format!("{field} v"));
    let pages_read = |group: &Group, request: &str| {
        let mut cold = ColdReplica::from_group(group);
        let exec = command::Write::Exec { watched: Vec::new(), commands: vec![parsed(request)] };
        cold.apply(&Write::from_command(1, 1, Slot::of(b"hash"), &exec).at(10).proposal());
        assert!((1..200).contains(&cold.pages()), "{request}");
    };
    pages_read(&group, "HPEXPIRE hash 5 FIELDS 1 element-number-000007");
    let fields: Vec<_> = (0..10_000).map(|index| format!("element-number-{index:06}")).collect();
    group.run(&format!("HPEXPIRE hash 10 FIELDS {} {}", fields.len(), fields.join(" ")));
    for request in ["HLEN hash", "HRANDFIELD hash", "HSETEX hash EX 9 FIELDS 1 new v"] {
        pages_read(&group, request);
    }
}
