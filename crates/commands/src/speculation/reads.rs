//! The read path of a speculative execution, which builds the read set.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, GroupId, Index, LogTime, SLOTS, Slot};
use kontiki_values::collection::field_expiry::pages_version;
use kontiki_values::collection::pages::{self, Pages};
use kontiki_values::{Kind, Rules, Value};

use super::blind_writes::each_read_key;
use super::expected_keys::ExpectedKeys;
use super::overlay::{KeyRead, ReadSet};
use super::pages::{FetchedPages, Readahead};
use super::versions::deletion_probes;
use super::withheld::{PLACEHOLDER_BYTES, Placeholder};
use super::working_set::WorkingSet;
use super::{Base, Groups, Speculation, SpeculationFailure};
use crate::budget::INLINE_BYTES;
use crate::command::functions::LibraryCache;
use crate::command::generic::expiry::{Expire, Persist, Ttl};
use crate::command::generic::keys::{Copy, Exists, Move, Rename, Touch, Type};
use crate::command::txn::fetch::{Detached, Fetch, Fetched, KeyState};
use crate::command::txn::shipment::Withholding;
use crate::command::{LARGE, Parsed, SYSTEM_KEYS, SlotRanges, Write};
use crate::{Access, Lookup, Record};

/// The maximum bytes of values cached in the read set. For further keys, only the version is kept.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// The most requests in a round of prefetching, which bounds its memory, and the most keys in each.
const PREFETCH_GROUPS_MAX: usize = 32;
const PREFETCH_KEYS_MAX: usize = 1024;

/// The number of keys that each read pays for revalidating. A larger read set is revalidated less
/// often, so that an execution takes linear time however busy the group is.
const REVALIDATED_PER_READ: usize = 16;

/// The most other groups that are searched for a script. One that they all lack is usually new.
const SCRIPT_SEARCH_GROUPS_MAX: usize = 8;

/// Returns whether a command treats values as opaque: it may move them, but never looks at their
/// elements.
pub(super) fn is_opaque(command: &Parsed) -> bool {
    command.data::<Exists>().is_some()
        || command.data::<Touch>().is_some()
        || command.data::<Type>().is_some()
        || command.data::<Ttl>().is_some()
        || command.data::<Expire>().is_some()
        || command.data::<Persist>().is_some()
        || command.data::<Rename>().is_some()
        || command.data::<Move>().is_some()
        || command.data::<Copy>().is_some()
}

/// The applied states that a batch reads, and what is known about them.
pub(super) struct Source<'a> {
    pub(super) base: &'a dyn Base,
    groups: Option<Arc<dyn Groups>>,
    pub(super) working_set: Arc<WorkingSet>,
    /// The coordinator's group.
    pub(super) own: GroupId,
    pub(super) rules: Rules,
    /// The own group's import epoch when the execution began.
    pub(super) import_epoch: u64,
    /// Whether accesses to keys are logged, because the eviction policy needs them.
    pub(super) logs_access: bool,
    /// Whether the store has other groups, and transactions may involve them.
    pub(super) may_span: bool,
    /// Which values remote groups withhold, if commands can be shipped to them.
    pub(super) withholding: Option<Withholding>,
    /// Whether the node believes that the own group serves all slots. If it does not, the write is
    /// retried until the node has learned the routing table.
    pub(super) assumes_one_group: bool,
    /// The own group's applied index at which the read set was last validated.
    validated_at: Cell<Option<Index>>,
    /// The number of reads since then that found a newer state.
    unvalidated_reads: Cell<usize>,
    /// Whether another group was read.
    has_spanned: Cell<bool>,
    /// The latest log time at which a key was found absent, and so may have expired. Keys that were
    /// found alive must still be alive then.
    pub(super) horizon: Cell<LogTime>,
    /// The earliest expiry of a key or hash field that was found alive.
    pub(super) valid_until: Cell<Option<LogTime>>,
    /// Bytes of the values in the read set.
    cached_bytes: Cell<usize>,
    /// A cache of the slots that the own group is known to serve.
    served: RefCell<BTreeSet<Slot>>,
    /// Declared keys of remote groups, with their group's log time.
    prefetched: RefCell<BTreeMap<Bytes, (LogTime, KeyState)>>,
    pub(super) expected: RefCell<ExpectedKeys>,
    /// Each group's keyspace version and served slots, once a command has needed all keys.
    keyspaces: RefCell<BTreeMap<GroupId, (u64, SlotRanges)>>,
}

impl<'a> Source<'a> {
    pub(super) fn new(base: &'a dyn Base, now: LogTime) -> Self {
        let groups = base.groups();
        let assumes_one_group = groups.as_ref().is_some_and(|groups| !groups.is_sharded());
        let (mut rules, mut tracks_access) = (Rules::of(ClusterVersion::OLDEST_SERVED), false);
        let mut import_epoch = 0;
        base.look(&mut |state, _| {
            import_epoch = state.import_epoch();
            (rules, tracks_access) = (state.rules(), state.used(b"").is_some())
        });
        let may_span = groups.as_ref().is_some_and(|groups| groups.may_span());
        let withholding = groups
            .as_ref()
            .filter(|_| may_span && rules.shipped_commands())
            .map(|groups| Withholding { now, bytes_max: groups.eager_bytes_max() });
        Self {
            base,
            own: groups.as_ref().map_or(GroupId(1), |groups| groups.own()),
            working_set: Arc::new(WorkingSet::new(groups.clone())),
            groups,
            rules,
            import_epoch,
            logs_access: tracks_access,
            may_span,
            withholding,
            assumes_one_group,
            validated_at: Cell::new(None),
            unvalidated_reads: Cell::new(0),
            has_spanned: Cell::new(false),
            horizon: Cell::new(now),
            valid_until: Cell::new(None),
            cached_bytes: Cell::new(0),
            served: RefCell::default(),
            prefetched: RefCell::default(),
            expected: RefCell::default(),
            keyspaces: RefCell::default(),
        }
    }

    /// Lets the batch involve other groups, even if `cross-slot` forbids that to clients.
    pub(super) fn span_all_groups(&mut self) {
        self.may_span = self.groups.as_ref().is_some_and(|groups| groups.is_sharded());
    }

    /// Notes that the execution uses values of another group.
    pub(super) fn note_other_group(&self) {
        self.has_spanned.set(true);
    }

    /// Returns whether a key was fetched ahead without its value.
    pub(super) fn has_withheld(&self, key: &[u8]) -> bool {
        match self.prefetched.borrow().get(key) {
            Some((_, state)) => matches!(state.value, Some(Detached::Withheld(_))),
            None => self.expected.borrow().has_withheld(key),
        }
    }

    /// Returns whether all reads so far are known to come from a single state.
    pub(super) fn is_consistent(&self) -> bool {
        !self.has_spanned.get() && self.unvalidated_reads.get() == 0
    }

    /// Returns a slot that `group` owns.
    pub(super) fn any_slot_of(&self, group: GroupId) -> Slot {
        let owner = |slot| self.groups.as_ref().and_then(|groups| groups.owner(slot));
        let mut slots = (0..SLOTS).filter_map(Slot::new);
        slots.find(|slot| owner(*slot) == Some(group)).unwrap_or_default()
    }

    /// Returns the node's cache of function libraries.
    pub(super) fn libraries(&self) -> Option<&LibraryCache> {
        self.groups.as_ref()?.libraries()
    }

    /// Returns the groups, if the batch may read those of other nodes.
    pub(super) fn remote_groups(&self) -> Option<&dyn Groups> {
        self.groups.as_deref().filter(|_| self.may_span)
    }

    /// Fetches the declared keys that the writes will read from remote groups, in parallel.
    pub(super) fn prefetch<'w>(&self, writes: impl Iterator<Item = &'w Write>) {
        let Some(groups) = self.remote_groups() else { return };
        let mut remote: BTreeMap<GroupId, BTreeSet<Bytes>> = BTreeMap::new();
        let mut add = |key: &Bytes| {
            if let Some(group) = groups.owner(Slot::of(key)).filter(|id| groups.is_remote(*id)) {
                remote.entry(group).or_default().insert(key.clone());
            }
        };
        for write in writes {
            each_read_key(write, &mut |key| add(key));
            deletion_probes(write).for_each(|key| add(&key));
        }
        while !remote.is_empty() && self.cached_bytes.get() <= CACHED_BYTES_MAX {
            let request = |(group, keys): (&GroupId, &BTreeSet<Bytes>)| {
                let keys = keys.iter().take(PREFETCH_KEYS_MAX).cloned().collect();
                (*group, Fetch::keys(keys, self.withholding))
            };
            let requests: Vec<_> = remote.iter().take(PREFETCH_GROUPS_MAX).map(request).collect();
            for (keys, response) in remote.values_mut().zip(groups.fetch_all(&requests)) {
                // A response covers a prefix of its keys.
                let Some(Fetched::Keys(time, states)) = response else { return };
                if states.is_empty() {
                    return;
                }
                for state in states {
                    let Some((key, state)) = keys.pop_first().zip(state) else { continue };
                    match &state.value {
                        Some(Detached::Whole(value)) => self.add_to_cache(value),
                        Some(Detached::Paged(_, _, root_row)) => {
                            self.add_cached_bytes(root_row.len())
                        }
                        Some(Detached::Withheld(_)) => self.add_cached_bytes(PLACEHOLDER_BYTES),
                        None => true,
                    };
                    self.prefetched.borrow_mut().insert(key, (time, state));
                }
            }
            remote.retain(|_, keys| !keys.is_empty());
        }
    }

    /// Returns whether a value may be cached. Strings and small collections are cheap to reread, and
    /// a script may read any number of them. A paged collection is evicted by the size of its pages.
    pub(super) fn add_to_cache(&self, value: &Value) -> bool {
        let is_paged = value.string_len().is_none()
            && matches!(value, Value::Collection(collection) if collection.bytes() > INLINE_BYTES);
        is_paged || !value.is_loaded() || self.add_cached_bytes(value.weight())
    }

    fn add_cached_bytes(&self, bytes: usize) -> bool {
        self.cached_bytes.set(self.cached_bytes.get().saturating_add(bytes));
        self.cached_bytes.get() <= CACHED_BYTES_MAX
    }

    fn raise_horizon(&self, time: LogTime) {
        self.horizon.set(self.horizon.get().max(time));
    }
}

impl Speculation<'_> {
    pub(super) fn fail_as_stale<T>(&self) -> Option<T> {
        self.failure.set(Some(SpeculationFailure::Stale));
        None
    }

    /// Reads the own group's applied state. If entries have been applied since the last read, first
    /// revalidates the read set. On a conflict, marks the execution as stale and returns `None`.
    pub(super) fn read_base<T>(&self, read: impl FnOnce(&dyn Access) -> T) -> Option<T> {
        let (mut read, mut result) = (Some(read), None);
        let is_available = self.source.base.look(&mut |state, applied| {
            if self.revalidate(state, applied) {
                result = read.take().map(|read| read(state));
            }
        });
        result.filter(|_| is_available).or_else(|| self.fail_as_stale())
    }

    /// Returns `false` if the own group's read set is known to conflict with `state`.
    fn revalidate(&self, state: &dyn Access, applied: Index) -> bool {
        let Source { validated_at, unvalidated_reads, .. } = &self.source;
        if validated_at.get().is_some_and(|index| index != applied) {
            let current = self.reads.borrow();
            unvalidated_reads.set(unvalidated_reads.get() + 1);
            let paid_for = unvalidated_reads.get() * REVALIDATED_PER_READ;
            // Without `groups`, `load` relies on a valid read set.
            if self.source.groups.is_some() && paid_for < current.len() + self.batch.reads.len() {
                return true;
            }
            if !self.is_valid(&self.batch.reads, state) || !self.is_valid(&current, state) {
                return false;
            }
        }
        validated_at.set(Some(applied));
        unvalidated_reads.set(0);
        true
    }

    /// Validates the own group's reads. A key that was absent need only still be absent.
    fn is_valid(&self, reads: &ReadSet, state: &dyn Access) -> bool {
        let own = self.source.own;
        let version = |key| {
            state
                .get_partial(key, Lookup::UNCOUNTED)
                .filter(|record| self.is_live(record))
                .map(|r| r.version)
        };
        let mut keys = reads.keys.iter().filter(|(_, read)| read.group == own);
        let mut versions = reads.versions.iter().filter(|(group, ..)| *group == own);
        let mut scripts = reads.scripts.iter().filter(|((group, _), _)| *group == own);
        reads.keyspaces.get(&own).is_none_or(|version| *version == state.keyspace_version())
            && keys.all(|(key, read)| version(key) == read.version)
            && versions.all(|(_, key, version)| state.version(key) == *version)
            && scripts.all(|((_, sha1), is_cached)| state.script(sha1).is_some() == *is_cached)
    }

    /// Reads from any group.
    pub(super) fn fetch(&self, group: GroupId, fetch: &Fetch) -> Option<Fetched> {
        if group == self.source.own {
            return self.read_base(|state| fetch.execute(state));
        }
        self.source.note_other_group();
        let groups = self.source.groups.as_ref().filter(|_| !self.must_retry());
        groups.and_then(|groups| groups.fetch(group, fetch)).or_else(|| self.fail_as_stale())
    }

    /// Returns the group to which a key's reads and writes go.
    pub(super) fn group_of(&self, key: &[u8]) -> GroupId {
        let groups = self.source.groups.as_ref().filter(|_| self.may_span);
        let owner = groups.and_then(|groups| groups.owner(Slot::of(key)));
        owner.unwrap_or(self.source.own)
    }

    /// Returns whether a key belongs to another group, which the current write may not access.
    pub(super) fn is_out_of_reach(&self, key: &[u8]) -> bool {
        !self.may_span && !self.serves(Slot::of(key))
    }

    /// Returns whether the own group serves `slot`. If the slot migrates meanwhile, the entry has no
    /// effect. That is also how the gateway learns that its request's slot has moved.
    fn serves(&self, slot: Slot) -> bool {
        if slot == self.slot || self.source.served.borrow().contains(&slot) {
            return true;
        }
        let unserved = self.first_unserved_here(slot, slot);
        if unserved == Some(None) {
            self.source.served.borrow_mut().insert(slot);
        }
        unserved.flatten().is_none()
    }

    /// Returns the first slot of a range that the own group does not serve, if any. Returns `None`
    /// if the execution is stale.
    pub(super) fn first_unserved_here(&self, first: Slot, last: Slot) -> Option<Option<Slot>> {
        match self.read_base(|state| state.first_unserved(first, last))? {
            Some(_) if self.source.assumes_one_group => self.fail_as_stale(),
            unserved => Some(unserved),
        }
    }

    /// Reads a key from its group, without adding it to the read set. Also returns the group's log
    /// time. `read_own` reads a key of the own group.
    fn key_state(
        &self,
        group: GroupId,
        key: &[u8],
        read_own: impl FnOnce(&dyn Access, &[u8]) -> KeyState,
    ) -> Option<(LogTime, KeyState)> {
        if group == self.source.own {
            if self.may_span && !self.serves(Slot::of(key)) {
                return self.fail_as_stale();
            }
            return self.read_base(|state| {
                let mut key_state = read_own(state, key);
                if self.source.base.is_pinned() && key_state.value.is_some() {
                    // Asking for the version makes a query wait for the key's due fields.
                    state.version(key);
                    let record = state.get_partial(key, Lookup::UNCOUNTED);
                    key_state.value = record.map(|record| Detached::Whole(record.value));
                } else if self.source.groups.is_none() && key_state.value.is_some() {
                    key_state.value = state.get(key).map(|record| Detached::Whole(record.value));
                }
                (state.log_time(), key_state)
            });
        }
        self.source.note_other_group();
        if let Some(prefetched) = self.source.prefetched.borrow().get(key) {
            return Some(prefetched.clone());
        }
        let groups = self.source.remote_groups().filter(|_| !self.must_retry());
        let withholding = self
            .source
            .withholding
            .filter(|_| groups.is_some_and(|groups| groups.is_remote(group)));
        let expected = groups
            .and_then(|groups| self.source.expected.borrow_mut().get(key, groups, withholding));
        if expected.is_some() {
            return expected;
        }
        let fetch = Fetch::keys(vec![Bytes::copy_from_slice(key)], withholding);
        let Fetched::Keys(time, mut states) = self.fetch(group, &fetch)? else { return None };
        states.pop().flatten().map(|state| (time, state)).or_else(|| self.fail_as_stale())
    }

    /// Queues the keys that were not read yet, so that the first read of one fetches them all.
    pub(super) fn read_ahead(&self, keys: &mut dyn Iterator<Item = Bytes>) {
        let Some(groups) = self.source.remote_groups() else { return };
        let mut expected = self.source.expected.borrow_mut();
        while !expected.is_full()
            && let Some(key) = keys.next()
        {
            let is_known = self.changes.has_changed(&key)
                || self.batch.changes.has_changed(&key)
                || self.source.prefetched.borrow().contains_key(&key)
                || self.cached_read(&key).is_some();
            if !is_known {
                expected.add(key, groups);
            }
        }
    }

    /// Returns a key's entry in the read set.
    fn earlier_read(&self, key: &[u8]) -> Option<KeyRead> {
        let read = |reads: &ReadSet| reads.keys.get(key).cloned();
        read(&self.reads.borrow()).or_else(|| read(&self.batch.reads))
    }

    /// Returns a key's entry in the read set, if it has the record.
    pub(super) fn cached_read(&self, key: &[u8]) -> Option<KeyRead> {
        self.earlier_read(key).filter(KeyRead::is_cached)
    }

    /// Returns the key's version in the applied state, and adds it to the read set.
    pub(super) fn base_version(&self, key: &[u8]) -> u64 {
        let group = self.group_of(key);
        let version =
            self.key_state(group, key, KeyState::of).map_or(0, |(_, state)| state.version);
        self.charge_read(key);
        self.reads.borrow_mut().versions.push((group, Bytes::copy_from_slice(key), version));
        version
    }

    /// Returns the key's record in the applied state, and adds the key to the read set. Reads no
    /// pages, and the value may be a [`Placeholder`].
    pub(super) fn base_record(&self, key: &[u8]) -> Option<Record> {
        let earlier = self.earlier_read(key);
        if let Some(read) = earlier.as_ref().filter(|read| read.is_cached()) {
            return read.record.clone();
        }
        if self.is_stopped() {
            return None;
        }
        let key = Bytes::copy_from_slice(key);
        if earlier.is_none() {
            self.charge_read(&key);
        }
        if self.is_out_of_reach(&key) && !SYSTEM_KEYS.contains(&&key) {
            // The command derived this key from stored data, as SORT does.
            self.missing.borrow_mut().keys.insert(key);
            return None;
        }
        let group = self.group_of(&key);
        let state = self.key_state(group, &key, KeyState::of_record);
        let record = state.and_then(|(log_time, state)| {
            let record = self.open(group, &key, state).filter(|record| self.is_live(record));
            // Any hash may have lost fields to expiry.
            if record.as_ref().is_none_or(|record| record.value.kind() == Kind::Hash) {
                self.source.raise_horizon(log_time);
            }
            record
        });
        let version = record.as_ref().map(|record| record.version);
        if earlier.is_some_and(|read| read.version != version) {
            return self.fail_as_stale();
        }
        let kept = record.clone().filter(|record| self.source.add_to_cache(&record.value));
        // A failed read is recorded too, so that the retry locks the key.
        self.reads.borrow_mut().keys.insert(key, KeyRead { group, version, record: kept });
        record
    }

    /// Turns a key's state into a record, whose pages are fetched on demand.
    pub(super) fn open(&self, group: GroupId, key: &Bytes, state: KeyState) -> Option<Record> {
        let KeyState { version, expires, value } = state;
        let value = match value? {
            Detached::Whole(value) => value,
            Detached::Withheld(summary) => Placeholder::value(summary, None),
            Detached::Paged(kind, location, root_row) => {
                let loader = Arc::new(FetchedPages {
                    groups: Arc::clone(self.source.groups.as_ref()?),
                    group,
                    key: key.clone(),
                    version: pages_version(kind, location, &root_row, version),
                    readahead: Mutex::new(Readahead::new(&self.source.working_set)),
                });
                let pages =
                    Pages::new(Slot::of(key), location, pages::Source::Lazy(loader.clone()));
                let value =
                    Value::open(kind, &root_row, pages).ok().or_else(|| self.fail_as_stale())?;
                loader.charge_root_row(&root_row, &value);
                self.charges.paged_keys.borrow_mut().insert(key.clone());
                value
            }
        };
        Some(Record { value, expires, version })
    }

    /// Returns whether a record has not expired at the execution's timestamp. If so, the batch must
    /// commit before it or one of its fields does.
    pub(super) fn is_live(&self, record: &Record) -> bool {
        let is_live = record.is_live(self.now);
        if is_live && let Some(expires) = self.next_expiry(record) {
            let valid_until = &self.source.valid_until;
            valid_until.set(Some(valid_until.get().map_or(expires, |until| until.min(expires))));
        }
        is_live
    }

    /// Returns the first time after the execution's timestamp at which a key or its fields expire.
    pub(super) fn next_expiry(&self, record: &Record) -> Option<LogTime> {
        record.next_expiry(self.now)
    }

    /// Returns the live record of a key, including uncommitted changes. Reads no pages.
    pub(super) fn current_record(&self, key: &[u8]) -> Option<Record> {
        match self.pending_change(key) {
            Some(record) => record.filter(|record| self.is_live(record)),
            None => self.base_record(key),
        }
    }

    /// Makes a value safe to use while entries are applied. Returns `false` if the execution is
    /// stale, in which case the value must not be used.
    ///
    /// With [`Base::groups`] or a pinned state, every value already is. Otherwise this loads all its pages, unless it
    /// is large and the running command [is opaque](is_opaque). A value with unread pages came from
    /// a key in the read set, and `read_base` checks that this key is unchanged.
    pub(super) fn load(&self, value: &Value) -> bool {
        let is_large =
            matches!(value, Value::Collection(collection) if collection.bytes() >= LARGE);
        self.source.groups.is_some()
            || self.source.base.is_pinned()
            || self.is_opaque && is_large
            || value.is_loaded()
            || self.read_base(|_| value.read_all()).is_some()
    }

    /// Returns the uncommitted change to a key, if any.
    pub(super) fn pending_change(&self, key: &[u8]) -> Option<Option<Record>> {
        self.changes.get(key).or_else(|| self.batch.changes.get(key))
    }

    /// Returns the groups that hold keys or scripts which the current write can see.
    fn visible_groups(&self) -> Vec<GroupId> {
        let groups = self.source.groups.as_ref().filter(|_| self.may_span);
        groups.map_or_else(|| vec![self.source.own], |groups| groups.all())
    }

    /// Adds every key of the store to the read set. Returns the groups with their served slots.
    pub(super) fn read_keyspace(&self) -> Vec<(GroupId, SlotRanges)> {
        let mut shares = Vec::new();
        for group in self.visible_groups() {
            let known = self.source.keyspaces.borrow().get(&group).cloned();
            let fetched = known.or_else(|| match self.fetch(group, &Fetch::Keyspace)? {
                Fetched::Keyspace(log_time, version, slots) => {
                    self.source.raise_horizon(log_time);
                    self.source.keyspaces.borrow_mut().insert(group, (version, slots.clone()));
                    Some((version, slots))
                }
                _ => None,
            });
            let (version, slots) = fetched.unwrap_or_default();
            self.reads.borrow_mut().keyspaces.insert(group, version);
            shares.push((group, slots));
        }
        let ranges = shares.iter().flat_map(|(_, slots)| slots);
        let served: u32 = ranges.map(|(first, last)| u32::from(last.get() - first.get()) + 1).sum();
        let sees_all = self.may_span || self.source.assumes_one_group;
        if sees_all && served != u32::from(SLOTS) && !injected(InjectedBug::SlotsUncounted) {
            // A migration is in its cutover, or the routing table is outdated.
            self.fail_as_stale::<()>();
        }
        shares
    }

    /// Returns whether the coordinator's script cache has this script, without depending on it.
    pub(super) fn has_own_script(&self, sha1: &[u8]) -> bool {
        let own = (self.source.own, Bytes::copy_from_slice(sha1));
        let known = self.reads.borrow().scripts.get(&own).copied();
        known.unwrap_or_else(|| {
            self.batch.used_scripts.contains(sha1)
                || self.read_base(|state| state.script(sha1)).flatten().is_some()
        })
    }

    /// Returns the source of a cached script. `EVAL` caches a script in one group only, so others
    /// are searched too.
    pub(super) fn base_script(&self, sha1: &[u8]) -> Option<Bytes> {
        let look_up = |group: GroupId| {
            let sha1 = Bytes::copy_from_slice(sha1);
            let text = match self.fetch(group, &Fetch::Script(sha1.clone())) {
                Some(Fetched::Strings(mut texts)) => texts.pop(),
                _ => None,
            };
            self.reads.borrow_mut().scripts.entry((group, sha1)).or_insert(text.is_some());
            text
        };
        look_up(self.source.own).or_else(|| {
            let others = self.visible_groups().into_iter().filter(|id| *id != self.source.own);
            others.take(SCRIPT_SEARCH_GROUPS_MAX).find_map(look_up)
        })
    }
}
