//! An in-memory state engine with a crash model, for tests and the simulator.
//!
//! A crash loses an arbitrary suffix of the commits since the last persist, but never part of a
//! commit. The engine can also inject corruption and transient I/O errors.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use kontiki_types::{CollectBTree, GroupId, LogId};
use kontiki_values::store::{TableLimits, TableUsage};
use kontiki_values::{PageRows, Row, Store, StoreError, StoreView, WriteSet};

use super::{
    Compacted, Effort, Engine, EngineError, GroupStore, Persist, Presence, RestoreOutcome,
};

type Rows = BTreeMap<Bytes, Row>;

/// An engine that keeps states in ordered maps. [`MemoryEngine::crash`] simulates a node crash.
#[derive(Default)]
pub struct MemoryEngine {
    groups: BTreeMap<GroupId, Arc<Mutex<MemoryState>>>,
    installing: BTreeMap<GroupId, Arc<Mutex<MemoryState>>>,
    quarantined: BTreeMap<GroupId, Arc<Mutex<MemoryState>>>,
    /// The number of upcoming calls that fail. Shared with copies, so that it survives a restart.
    injected_failures: Arc<AtomicU32>,
}

/// A group's state in a [`MemoryEngine`].
pub struct MemoryStore(Arc<Mutex<MemoryState>>);

/// See [`Store::page_rows`].
#[derive(Debug)]
struct MemoryPages(Weak<Mutex<MemoryState>>);

impl PageRows for MemoryPages {
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        let state = self.0.upgrade().ok_or_else(|| StoreError::new("the state is closed"))?;
        Ok(lock(&state).rows.get(key).cloned())
    }

    fn has_failed(&self, error: StoreError) {
        if let Some(state) = self.0.upgrade() {
            lock(&state).page_failure.get_or_insert(Arc::new(error));
        }
    }
}

/// See [`GroupStore::persister`].
#[derive(Clone)]
pub struct MemoryPersister(Arc<Mutex<MemoryState>>);

/// A copy-on-write view of a [`MemoryStore`]. Free to create, but the next commit copies the map.
#[derive(Clone)]
pub struct MemoryView(Arc<Rows>);

#[derive(Clone, Default)]
struct MemoryState {
    rows: Arc<Rows>,
    applied: LogId,
    persisted: LogId,
    presence: Presence,
    /// Whether the state is marked as corrupt.
    is_damaged: bool,
    /// The undo log since the last persist: each commit's previous position and replaced rows.
    undo: Vec<(LogId, WriteSet)>,
    /// See [`Store::page_failure`].
    page_failure: Option<Arc<StoreError>>,
}

impl MemoryState {
    /// Reduces every row to its encoded bytes, as if it had been read from disk.
    fn encode_rows(&mut self) {
        self.page_failure = None;
        let is_bytes = |row: &Row| matches!(row, Row::Bytes(_));
        if !self.rows.values().all(is_bytes) {
            for row in Arc::make_mut(&mut self.rows).values_mut() {
                if !is_bytes(row) {
                    *row = row.to_bytes().into();
                }
            }
        }
    }

    fn roll_back(&mut self, commits: usize) {
        let rows = Arc::make_mut(&mut self.rows);
        for _ in 0..commits {
            let Some((applied, replaced)) = self.undo.pop() else { return };
            for (key, row) in replaced.into_iter().rev() {
                match row {
                    Some(row) => rows.insert(key, row),
                    None => rows.remove(&key),
                };
            }
            self.applied = applied;
        }
    }
}

fn lock(state: &Arc<Mutex<MemoryState>>) -> MutexGuard<'_, MemoryState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns an independent copy of a state.
fn clone_state(state: &MemoryState) -> Arc<Mutex<MemoryState>> {
    Arc::new(Mutex::new(MemoryState { presence: Presence::default(), ..state.clone() }))
}

fn clone_states(
    states: &BTreeMap<GroupId, Arc<Mutex<MemoryState>>>,
) -> BTreeMap<GroupId, Arc<Mutex<MemoryState>>> {
    states.iter().map(|(&group, state)| (group, clone_state(&lock(state)))).collect_btree()
}

fn mark_removed(state: Option<Arc<Mutex<MemoryState>>>) {
    if let Some(state) = state {
        lock(&state).presence.mark_gone();
    }
}

impl MemoryEngine {
    /// Returns the encoded size of all committed rows, which visits each of them.
    pub fn stored_bytes(&self) -> u64 {
        let bytes = |state| {
            lock(state)
                .rows
                .iter()
                .map(|(key, row)| key.len() + row.to_bytes().len())
                .sum::<usize>()
        };
        let states = self.groups.values().chain(self.installing.values());
        states.chain(self.quarantined.values()).map(bytes).sum::<usize>() as u64
    }

    /// Creates an empty engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an independent copy of the engine, including unpersisted commits.
    #[must_use]
    pub fn deep_clone(&self) -> Self {
        Self {
            groups: clone_states(&self.groups),
            installing: BTreeMap::new(),
            quarantined: clone_states(&self.quarantined),
            injected_failures: Arc::clone(&self.injected_failures),
        }
    }

    /// Makes the next `calls` engine calls fail with a transient I/O error.
    pub fn inject_failures(&self, calls: u32) {
        self.injected_failures.store(calls, Ordering::Relaxed);
    }

    /// Marks a group's state as corrupt, to be detected at the next startup. Returns whether the
    /// group has a state.
    pub fn damage(&mut self, group: GroupId) -> bool {
        let state = self.groups.get(&group);
        state.map(|state| lock(state).is_damaged = true).is_some()
    }

    fn maybe_fail(&self, action: &'static str) -> Result<(), EngineError> {
        let decrement = |remaining: u32| remaining.checked_sub(1);
        match self.injected_failures.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement) {
            Ok(_) => {
                let source = io::Error::other("injected");
                Err(EngineError::Io { action, path: PathBuf::from("state"), source })
            }
            Err(_) => Ok(()),
        }
    }

    /// Returns the engine as a crash would leave it. For each group, `keep` receives the number of
    /// unpersisted commits and returns how many of the oldest survive. The stores of `self` are
    /// unaffected.
    #[must_use]
    pub fn crash(&self, mut keep: impl FnMut(GroupId, usize) -> usize) -> Self {
        let mut groups = BTreeMap::new();
        for (&group, state) in &self.groups {
            let survivor = clone_state(&lock(state));
            let mut state = lock(&survivor);
            let unsynced = state.undo.len();
            state.roll_back(unsynced - keep(group, unsynced).min(unsynced));
            state.undo.clear();
            state.persisted = state.applied;
            state.encode_rows();
            drop(state);
            groups.insert(group, survivor);
        }
        let (quarantined, refusals) =
            (clone_states(&self.quarantined), Arc::clone(&self.injected_failures));
        Self { groups, installing: BTreeMap::new(), quarantined, injected_failures: refusals }
    }
}

impl Engine for MemoryEngine {
    type Store = MemoryStore;

    fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    fn applied(&self) -> BTreeMap<GroupId, LogId> {
        let applied = self.groups.iter().map(|(&group, state)| (group, lock(state).applied));
        applied.filter(|(_, applied)| *applied != LogId::ZERO).collect_btree()
    }

    fn proof_of_damage(&self, group: GroupId) -> Result<Option<String>, EngineError> {
        self.maybe_fail("read")?;
        let is_damaged = self.groups.get(&group).is_some_and(|state| lock(state).is_damaged);
        Ok(is_damaged.then(|| "injected corruption".to_owned()))
    }

    fn put_aside(&mut self, group: GroupId) -> Result<Option<PathBuf>, EngineError> {
        self.maybe_fail("quarantine")?;
        let Some(state) = self.groups.remove(&group) else { return Ok(None) };
        lock(&state).presence.mark_gone();
        let quarantined = clone_state(&lock(&state));
        if lock(&quarantined).applied == LogId::ZERO {
            return Ok(None);
        }
        self.quarantined.insert(group, quarantined);
        Ok(Some(PathBuf::from(format!("g{group}.damaged"))))
    }

    fn take_back(
        &mut self,
        group: GroupId,
        fits: impl Fn(LogId) -> bool,
    ) -> Result<RestoreOutcome, EngineError> {
        let has_state = |state: &Arc<Mutex<MemoryState>>| lock(state).applied != LogId::ZERO;
        let Some(quarantined) = self.quarantined.get(&group) else { return Ok(RestoreOutcome::No) };
        if self.groups.get(&group).is_some_and(has_state) {
            return Ok(RestoreOutcome::No);
        }
        if let Err(error) = self.maybe_fail("read") {
            return Ok(RestoreOutcome::Unreadable(error));
        }
        if lock(quarantined).is_damaged || !fits(lock(quarantined).applied) {
            return Ok(RestoreOutcome::No);
        }
        let state = self.quarantined.remove(&group).unwrap_or_default();
        self.groups.insert(group, state);
        Ok(RestoreOutcome::Yes(PathBuf::from(format!("g{group}.damaged"))))
    }

    fn forget_aside(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.quarantined.remove(&group);
        Ok(())
    }

    fn open_group(&mut self, group: GroupId) -> Result<MemoryStore, EngineError> {
        self.maybe_fail("open")?;
        if self.groups.get(&group).is_some_and(|state| lock(state).is_damaged) {
            let detail = "injected corruption".to_owned();
            return Err(EngineError::Unusable { path: PathBuf::from("state"), detail });
        }
        let state = self.groups.entry(group).or_default();
        lock(state).encode_rows();
        Ok(MemoryStore(Arc::clone(state)))
    }

    fn drop_group(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.maybe_fail("remove")?;
        self.quarantined.remove(&group);
        mark_removed(self.groups.remove(&group));
        mark_removed(self.installing.remove(&group));
        Ok(())
    }

    fn begin_install(&mut self, group: GroupId) -> Result<MemoryStore, EngineError> {
        self.maybe_fail("begin")?;
        let state = Arc::<Mutex<MemoryState>>::default();
        self.installing.insert(group, Arc::clone(&state));
        Ok(MemoryStore(state))
    }

    fn finish_install(&mut self, group: GroupId, store: &MemoryStore) -> Result<(), EngineError> {
        self.maybe_fail("install")?;
        store.persister().persist()?;
        self.installing.remove(&group);
        mark_removed(self.groups.insert(group, Arc::clone(&store.0)));
        Ok(())
    }
}

impl Store for MemoryStore {
    type View = MemoryView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        Ok(lock(&self.0).rows.get(key).cloned())
    }

    fn page_rows(&self) -> Option<Arc<dyn PageRows>> {
        Some(Arc::new(MemoryPages(Arc::downgrade(&self.0))))
    }

    fn page_failure(&self) -> Option<StoreError> {
        lock(&self.0).page_failure.as_ref().map(|failure| failure.again())
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        Ok(range(&lock(&self.0).rows, from, to, limit))
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        let mut state = lock(&self.0);
        let before = std::mem::replace(&mut state.applied, applied);
        let rows = Arc::make_mut(&mut state.rows);
        let replace = |(key, row): (Bytes, Option<Row>)| match row {
            Some(row) => (key.clone(), rows.insert(key, row)),
            None => (key.clone(), rows.remove(&key)),
        };
        let replaced = batch.drain(..).map(replace).collect();
        state.undo.push((before, replaced));
        Ok(())
    }

    /// Grants so little that simulated loads evict rows and commit.
    fn report_usage(&self, usage: TableUsage) -> TableLimits {
        TableLimits { may_defer: usage.dirty_bytes < 64 << 10, cached_bytes_max: 2 << 10 }
    }

    fn applied(&self) -> LogId {
        lock(&self.0).applied
    }

    fn view(&self) -> Result<MemoryView, StoreError> {
        Ok(MemoryView(Arc::clone(&lock(&self.0).rows)))
    }
}

impl GroupStore for MemoryStore {
    type Persister = MemoryPersister;

    fn persister(&self) -> MemoryPersister {
        MemoryPersister(Arc::clone(&self.0))
    }
}

impl Persist for MemoryPersister {
    fn persist(&self) -> Result<LogId, EngineError> {
        let mut state = lock(&self.0);
        state.undo.clear();
        state.persisted = state.applied;
        Ok(state.persisted)
    }

    fn is_due(&self) -> bool {
        false
    }

    fn persisted(&self) -> LogId {
        lock(&self.0).persisted
    }

    fn presence(&self) -> Presence {
        lock(&self.0).presence.clone()
    }

    fn compact(&self, _: Effort) -> Result<Compacted, EngineError> {
        Ok(Compacted::Nothing)
    }
}

impl StoreView for MemoryView {
    fn share(&self) -> Option<Arc<dyn StoreView + Sync>> {
        Some(Arc::new(Self(Arc::clone(&self.0))))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        Ok(self.0.get(key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        Ok(range(&self.0, from, to, limit))
    }
}

fn range(rows: &Rows, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Row)> {
    if from >= to {
        return Vec::new();
    }
    let bounds = (Bound::Included(from), Bound::Excluded(to));
    let rows = rows.range::<[u8], _>(bounds).take(limit);
    rows.map(|(key, row)| (key.clone(), row.clone())).collect()
}
