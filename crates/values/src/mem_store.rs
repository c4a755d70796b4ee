//! An in-memory [`Store`], for tests and benchmarks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use kontiki_types::LogId;

use crate::{PageRows, Row, Store, StoreError, StoreView, WriteSet};

/// An in-memory ordered map. A clone is an independent store with the same rows. A view is free
/// until the next commit, which then copies the map.
#[derive(Debug, Default)]
pub struct MemStore {
    rows: Arc<BTreeMap<Bytes, Row>>,
    applied: LogId,
    latest: Arc<Mutex<SharedRows>>,
}

/// The state shared with lazy page loaders.
#[derive(Debug, Default)]
struct SharedRows {
    /// The committed rows, or `None` during a commit.
    rows: Option<Arc<BTreeMap<Bytes, Row>>>,
    failure: Option<StoreError>,
}

/// The handle returned by [`Store::page_rows`]. It is weak to avoid a cycle, because rows hold such
/// handles.
#[derive(Debug)]
struct MemPages(Weak<Mutex<SharedRows>>);

fn lock(latest: &Mutex<SharedRows>) -> MutexGuard<'_, SharedRows> {
    latest.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PageRows for MemPages {
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        let latest = self.0.upgrade().ok_or_else(|| StoreError::new("the store is closed"))?;
        let rows = lock(&latest).rows.clone();
        Ok(rows.and_then(|rows| rows.get(key).cloned()))
    }

    fn has_failed(&self, error: StoreError) {
        if let Some(latest) = self.0.upgrade() {
            lock(&latest).failure.get_or_insert(error);
        }
    }
}

impl Clone for MemStore {
    fn clone(&self) -> Self {
        let latest = SharedRows { rows: Some(Arc::clone(&self.rows)), failure: None };
        Self {
            rows: Arc::clone(&self.rows),
            applied: self.applied,
            latest: Arc::new(Mutex::new(latest)),
        }
    }
}

/// A point-in-time view, returned by [`MemStore::view`].
#[derive(Clone, Debug)]
pub struct MemView(Arc<BTreeMap<Bytes, Row>>);

impl MemStore {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Iterates over all rows in key order.
    pub fn rows(&self) -> impl Iterator<Item = (&Bytes, &Row)> {
        self.rows.iter()
    }
}

impl Store for MemStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        Ok(self.rows.get(key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        Ok(range(&self.rows, from, to, limit))
    }

    fn page_rows(&self) -> Option<Arc<dyn PageRows>> {
        Some(Arc::new(MemPages(Arc::downgrade(&self.latest))))
    }

    fn page_failure(&self) -> Option<StoreError> {
        lock(&self.latest).failure.as_ref().map(StoreError::again)
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        lock(&self.latest).rows = None;
        let rows = Arc::make_mut(&mut self.rows);
        for (key, row) in batch.drain(..) {
            match row {
                Some(row) => rows.insert(key, row),
                None => rows.remove(&key),
            };
        }
        self.applied = applied;
        lock(&self.latest).rows = Some(Arc::clone(&self.rows));
        Ok(())
    }

    fn applied(&self) -> LogId {
        self.applied
    }

    fn view(&self) -> Result<MemView, StoreError> {
        Ok(MemView(Arc::clone(&self.rows)))
    }
}

impl StoreView for MemView {
    fn share(&self) -> Option<Arc<dyn StoreView + Sync>> {
        Some(Arc::new(self.clone()))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        Ok(self.0.get(key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        Ok(range(&self.0, from, to, limit))
    }
}

fn range(rows: &BTreeMap<Bytes, Row>, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Row)> {
    if from >= to {
        return Vec::new();
    }
    let bounds = (Bound::Included(from), Bound::Excluded(to));
    let rows = rows.range::<[u8], _>(bounds).take(limit);
    rows.map(|(key, row)| (key.clone(), row.clone())).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_types::{Index, Term};

    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn view_is_isolated_from_commits() {
        let mut store = MemStore::new();
        let first = LogId::new(Term(1), Index(1));
        store.commit(&mut vec![(bytes("a"), Some(bytes("1").into()))], first).unwrap();
        let view = store.view().unwrap();
        let mut batch = vec![(bytes("a"), None), (bytes("b"), Some(bytes("2").into()))];
        store.commit(&mut batch, LogId::new(Term(1), Index(2))).unwrap();
        assert!(batch.is_empty());
        assert_eq!(view.range(b"", b"z", 9).unwrap(), [(bytes("a"), bytes("1").into())]);
        assert_eq!(store.range(b"", b"z", 9).unwrap(), [(bytes("b"), bytes("2").into())]);
        assert_eq!(store.get(b"a").unwrap(), None);
        assert_eq!(store.applied().index, Index(2));
        assert_eq!(store.range(b"z", b"a", 9).unwrap(), []);
    }
}
