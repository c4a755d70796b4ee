//! The snapshot byte stream: size, corruption and versions.

use kontiki_kv::{Import, Machine, SnapshotError};
use kontiki_types::LogId;
use kontiki_values::{MemStore, Reply, Store};

use crate::support::group::{Group, Write, bulk};

fn bytes(group: &Group) -> Vec<u8> {
    let chunks: Vec<_> = group.machine.export().unwrap().map(Result::unwrap).collect();
    assert!(chunks.iter().all(|chunk| chunk.len() <= 1 << 20));
    chunks.concat()
}

fn import(bytes: &[u8], chunk_size: usize) -> Result<Group, SnapshotError> {
    let mut import = Import::new(MemStore::new())?;
    for piece in bytes.chunks(chunk_size.max(1)) {
        import.feed(piece)?;
    }
    let (store, _) = import.finish()?;
    Ok(Group::with_store(store))
}

/// LABS KV10: one key, 800 operations of one client.
#[test]
fn one_key_snapshot_is_small() {
    let mut group = Group::new();
    for seq in 1..=800 {
        group.write(Write::new(1, seq, &format!("SET key {seq}")).at(seq).proposal());
    }
    assert!(bytes(&group).len() < 250, "{} bytes", bytes(&group).len());
}

#[test]
fn import_accepts_any_chunking() {
    let mut group = Group::new();
    for number in 0..50 {
        group.run(&format!("SET key{number} {} PX 70000", "v".repeat(number)));
    }
    let all = bytes(&group);
    for chunk_size in [1, 7, 13, 4096, usize::MAX] {
        let copy = import(&all, chunk_size).unwrap();
        assert_eq!(copy.hash(), group.hash());
        assert_eq!(bytes(&copy), all, "the copy's snapshot is identical");
        assert_eq!(copy.machine.next_due(), group.machine.next_due());
    }
}

#[test]
fn empty_state_and_huge_value_round_trip() {
    let group = Group::new();
    assert_eq!(import(&bytes(&group), 100).unwrap().hash(), group.hash());
    let mut group = Group::new();
    let long = "x".repeat(3 << 20);
    group.run(&format!("SET k {long}"));
    group.run("SET k2 small");
    group.run("GETDEL k");
    group.run(&format!("SET k {long}"));
    let copy = import(&bytes(&group), 1000).unwrap();
    assert_eq!(copy.hash(), group.hash());
    assert_eq!(copy.query("STRLEN k"), Reply::Integer(3 << 20));
}

#[test]
fn snapshot_omits_garbage_and_expiry_index() {
    let mut group = Group::new();
    for number in 0..500 {
        group.run(&format!("SET key{number} v PX 70000"));
    }
    group.run("FLUSHALL");
    group.run("SET k v PX 80000");
    assert!(group.rows() > 500);
    let copy = import(&bytes(&group), 999).unwrap();
    assert_eq!(copy.rows(), 2);
    assert_eq!(copy.query("GET k"), bulk("v"));
    assert_eq!(copy.machine.next_due(), group.machine.next_due());
}

#[test]
fn detects_corruption_and_truncation() {
    let mut group = Group::new();
    group.run("SET k v PX 500");
    group.write(Write::new(1, 2, "INCR n").proposal());
    let all = bytes(&group);
    for offset in 0..all.len() {
        for flip in [1, 0x80] {
            let mut corrupt = all.clone();
            corrupt[offset] ^= flip;
            assert!(import(&corrupt, 64).is_err(), "byte {offset}");
        }
        assert!(import(&all[..offset], 64).is_err(), "cut at {offset}");
    }
    let mut longer = all.clone();
    longer.push(0);
    assert!(import(&longer, 64).is_err());
    longer.extend_from_slice(&all);
    assert!(import(&longer, 64).is_err());
}

#[test]
fn import_needs_empty_store_and_finish() {
    let mut group = Group::new();
    group.run("SET k v");
    let non_empty = group.machine.store().clone();
    assert!(matches!(Import::new(non_empty), Err(SnapshotError::NotEmpty)));

    let mut big = Group::new();
    big.run(&format!("SET k {}", "x".repeat(2 << 20)));
    big.run(&format!("SET k2 {}", "x".repeat(2 << 20)));
    let all = bytes(&big);
    let shared = Shared::default();
    let mut import = Import::new(shared.clone()).unwrap();
    import.feed(&all[..all.len() - 1]).unwrap();
    assert!(matches!(import.finish(), Err(SnapshotError::Incomplete)));
    let store = shared.0.borrow().clone();
    assert!(store.rows().count() > 0, "some rows were committed on the way");
    assert_eq!(store.applied(), LogId::ZERO);
    assert!(Machine::open(store).is_err(), "a partial import does not open");
}

/// A store that can be inspected while an import owns it.
#[derive(Clone, Debug, Default)]
struct Shared(std::rc::Rc<std::cell::RefCell<MemStore>>);

impl Store for Shared {
    type View = kontiki_values::MemView;

    fn get(&self, key: &[u8]) -> Result<Option<kontiki_values::Row>, kontiki_values::StoreError> {
        self.0.borrow().get(key)
    }

    fn range(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(bytes::Bytes, kontiki_values::Row)>, kontiki_values::StoreError> {
        self.0.borrow().range(from, to, limit)
    }

    fn commit(
        &mut self,
        batch: &mut kontiki_values::WriteSet,
        applied: LogId,
    ) -> Result<(), kontiki_values::StoreError> {
        self.0.borrow_mut().commit(batch, applied)
    }

    fn applied(&self) -> LogId {
        self.0.borrow().applied()
    }

    fn view(&self) -> Result<Self::View, kontiki_values::StoreError> {
        self.0.borrow().view()
    }
}
