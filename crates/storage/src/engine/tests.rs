//! Engine tests: a shared suite for all engines, and engine-specific tests.

mod disk;
mod errors;
mod node;
mod purge;
mod row_indexes;
mod run_limit;
mod space;
mod suite;

use std::collections::BTreeMap;

use super::*;
use bytes::Bytes;
use kontiki_types::{Index, Term};
use kontiki_values::{Row, StoreError, StoreView, WriteSet};

type Rows = BTreeMap<Bytes, Bytes>;

const GROUP_1: GroupId = GroupId(1);
const GROUP_2: GroupId = GroupId(2);

fn log_id(index: u64) -> LogId {
    LogId::new(Term(1 + index / 10), Index(index))
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> (Bytes, Option<Bytes>) {
    (bytes(key), Some(bytes(value)))
}

fn delete(key: &str) -> (Bytes, Option<Bytes>) {
    (bytes(key), None)
}

fn write_set(changes: &[(Bytes, Option<Bytes>)]) -> WriteSet {
    changes.iter().map(|(key, row)| (key.clone(), row.clone().map(Row::from))).collect()
}

fn unwrap_value(row: Result<Option<Row>, StoreError>) -> Option<Bytes> {
    row.unwrap().map(Row::into_bytes)
}

fn unwrap_pairs(rows: Result<Vec<(Bytes, Row)>, StoreError>) -> Vec<(Bytes, Bytes)> {
    rows.unwrap().into_iter().map(|(key, row)| (key, row.into_bytes())).collect()
}

fn commit<S: Store>(store: &mut S, index: u64, changes: &[(Bytes, Option<Bytes>)]) {
    let mut batch = write_set(changes);
    store.commit(&mut batch, log_id(index)).unwrap();
    assert!(batch.is_empty());
}

fn rows<S: Store>(store: &S) -> Rows {
    unwrap_pairs(store.range(b"", &[0xff; 40], usize::MAX)).into_iter().collect()
}

fn view_rows(view: &impl StoreView) -> Rows {
    unwrap_pairs(view.range(b"", &[0xff; 40], usize::MAX)).into_iter().collect()
}
