//! Read-only access to the state, for queries.

use std::cell::Cell;

use bytes::Bytes;
use kontiki_commands::command::scripts::LOADED_BYTES_MAX;
use kontiki_commands::key_usage::AccessTable;
use kontiki_commands::sha1::sha1_hex;
use kontiki_commands::{Access, Lookup, Meter, Record, RightsStamp, Used};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};
use kontiki_values::Value;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::collection::field_expiry::FieldExpiry;
use kontiki_values::layer::KeyedRow;
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{BadBytes, KeyMeta, Kind, Row, Rules, Store, layout};

use crate::batch::{Extent, keyspace_version, version, version_after};
use crate::expiry::has_live_expiry;
use crate::lookup_stats::Lookups;
use crate::ownership::first_unserved;
use crate::state::delta_log::Tables;
use crate::state::flush_markers::COUNTER_BITS;
use crate::state::overlay::{Merged, Overlay};
use crate::state::scan::KeyScanner;
use crate::state::script_rows;
use crate::{MachineError, SlotOwnership};

/// A read-only view of the state as of the last applied entry.
pub(crate) struct QueryView<'a, S> {
    pub(crate) store: &'a S,
    pub(crate) overlay: &'a Overlay,
    pub(crate) tables: &'a Tables,
    pub(crate) rules: Rules,
    pub(crate) meter: Meter<'a>,
    pub(crate) next_due: u64,
    pub(crate) ownership: Option<&'a dyn SlotOwnership>,
    /// The caller's estimate of the leader's clock.
    pub(crate) clock: LogTime,
    /// The time by which keys count as expired: log time, or the later timestamp of a transaction.
    pub(crate) expired_by: LogTime,
    /// Whether the reply depends on a key that has expired by `clock`, but not by log time.
    pub(crate) needs_tick: Cell<bool>,
    /// The earliest expiry of a key that was found alive.
    pub(crate) valid_until: Cell<u64>,
    pub(crate) lookups: &'a Lookups,
    pub(crate) last_micros: &'a Cell<u64>,
    pub(crate) key_usage: Option<&'a AccessTable>,
    /// The selected database. See [`Access::choose`].
    pub(crate) database: Cell<Option<u8>>,
    pub(crate) error: Cell<Option<MachineError>>,
}

impl<S: Store> QueryView<'_, S> {
    fn merged(&self) -> Merged<'_, S> {
        Merged { store: self.store, overlay: self.overlay }
    }

    #[inline(always)]
    fn row(&self, key: &[u8]) -> Option<(KeyMeta, KeyedRow)> {
        let incarnation = self.tables.slots.incarnation_of(key);
        let row = self.overlay.cached(incarnation, key).or_else(|| self.load(incarnation, key))?;
        let header = self.check(row.meta())?;
        if self.tables.slots.flushed().hides(key, header.version) {
            return None;
        }
        self.depend_on(header.end());
        Some((header, row))
    }

    /// Notes that the reply changes at `expiry`, unless that has passed.
    #[inline(always)]
    fn depend_on(&self, expiry: Option<LogTime>) {
        if let Some(LogTime(expiry)) = expiry.filter(|at| *at > self.expired_by) {
            self.valid_until.set(self.valid_until.get().min(expiry));
            self.needs_tick.set(self.needs_tick.get() || self.is_expired_by_clock_only(expiry));
        }
    }

    /// Notes that the reply depends on all fields of the hash in a decoded row.
    #[cold]
    fn depend_on_fields(&self, row: &KeyedRow) {
        self.depend_on(row.value(Kind::Hash).next_field_deadline(self.expired_by));
    }

    /// Returns a live key's record, and updates the statistics.
    #[inline]
    fn find(&self, key: &[u8], lookup: Lookup, extent: Extent) -> Option<Record> {
        let found = self.record(key, extent);
        if let Some(uses) = self.key_usage.filter(|_| lookup.touches && found.is_some()) {
            uses.record_access(ScanPosition::of(key), self.now());
        }
        if lookup.is_counted { self.lookups.count(found) } else { found }
    }

    fn record(&self, key: &[u8], extent: Extent) -> Option<Record> {
        let (header, mut row) = self.row(key)?;
        let now = match injected(InjectedBug::ExpiryByLocalClock) {
            true => self.clock,
            false => self.expired_by,
        };
        if header.is_expired(now) {
            return None;
        }
        self.check(self.merged().decode(&header, &mut row))?;
        if header.fields != FieldExpiry::NONE && matches!(extent, Extent::Whole) {
            self.depend_on_fields(&row);
        }
        extent.read(key, header, &row, self.meter, now)
    }

    /// Returns the earliest expiry of a key or its fields, even if it has passed.
    pub(crate) fn expiry(&self, key: &[u8]) -> Option<LogTime> {
        let KeyMeta { expires, fields, .. } = self.row(key)?.0;
        expires.into_iter().chain((fields != FieldExpiry::NONE).then_some(fields.first)).min()
    }

    /// Reads a row that is not in the key table.
    #[inline(never)]
    fn load(&self, incarnation: u64, key: &[u8]) -> Option<KeyedRow> {
        if PageKey::is_page_key(key) {
            return None;
        }
        let row_key = layout::data(ScanPosition::of(key), incarnation, key);
        self.check(self.merged().keyed(&row_key)).filter(|row| !row.is_tombstone())
    }

    /// Returns whether the clock has reached the expiry `expiry`, but log time has not.
    fn is_expired_by_clock_only(&self, expiry: u64) -> bool {
        self.expired_by.0 < expiry
            && expiry <= self.clock.0
            && !injected(InjectedBug::ExpiryByLocalClock)
    }

    fn check<T>(&self, result: Result<T, impl Into<MachineError>>) -> Option<T> {
        let keep_first = |error| {
            let first = self.error.take().unwrap_or(error);
            self.error.set(Some(first));
        };
        result.map_err(|error| keep_first(error.into())).ok()
    }

    /// Returns a keyspace scanner, or `None` if any key has expired only by the clock. The reply is
    /// then discarded.
    fn scanner(&self) -> Option<KeyScanner<'_, S>> {
        let rows = self.merged();
        // `next_due` is only this replica's lower bound. The leader's may be later, so it is certain to
        // propose a tick only for a key that exists.
        let times = self.next_due.max(self.expired_by.0.saturating_add(1))..=self.clock.0;
        if !injected(InjectedBug::ExpiryByLocalClock)
            && self.check(has_live_expiry(&rows, self.tables, times))?
        {
            self.needs_tick.set(true);
            return None;
        }
        Some(KeyScanner {
            rows,
            slots: &self.tables.slots,
            now: self.expired_by,
            generation: self.tables.generation,
            next_due: self.next_due,
            database: self.database.get().unwrap_or(0),
        })
    }
}

impl<S: Store> Access for QueryView<'_, S> {
    /// Returns the later of log time and the caller's clock, so that TTLs count down in an idle
    /// group. It never reaches the expiry of a key in a reply, because such a query yields
    /// [`QueryAnswer::Due`](crate::QueryAnswer::Due).
    fn now(&self) -> LogTime {
        self.tables.log_time.max(self.clock)
    }

    fn log_time(&self) -> LogTime {
        self.tables.log_time
    }

    fn import_epoch(&self) -> u64 {
        self.tables.import.get()
    }

    fn outdates(&self, rights: RightsStamp) -> bool {
        self.tables.record.outdates(rights)
    }

    fn unique_micros(&self, earliest: u64) -> u64 {
        self.last_micros.set(earliest.max(self.last_micros.get().saturating_add(1)));
        self.last_micros.get()
    }

    fn count_lookups(&self, hits: u64, misses: u64) {
        self.lookups.add(hits, misses);
    }

    fn keyspace_version(&self) -> u64 {
        keyspace_version(&self.tables.slots, self.ownership)
    }

    fn page(&self, key: &[u8], number: u64) -> Option<Bytes> {
        let generation = self.row(key)?.0.location?.generation;
        let page = PageKey { slot: Slot::of(key), generation, page: number };
        let row_key = layout::page(page, self.tables.slots.get(page.slot).incarnation);
        Some(layout::value(&self.check(self.merged().get(&row_key)).flatten()?.to_bytes()))
    }

    fn rules(&self) -> Rules {
        self.rules
    }

    fn meter(&self) -> Meter<'_> {
        self.meter
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        self.find(key, Lookup::UNCOUNTED, Extent::Whole)
    }

    fn look_up(&self, key: &[u8]) -> Option<Record> {
        self.find(key, Lookup::READ, Extent::Whole)
    }

    fn set_no_touch(&self, is_no_touch: bool) -> bool {
        self.key_usage.is_some_and(|uses| uses.set_no_touch(is_no_touch))
    }

    fn look_up_fields(&self, key: &[u8], fields: &[Bytes]) -> Option<Record> {
        let record = self.find(key, Lookup::READ, Extent::Partial)?;
        match record.value.field_expiry() {
            FieldExpiry::NONE => {}
            FieldExpiry { first, .. } if first > self.now() => self.depend_on(Some(first)),
            // Other fields may expire all the time, and must not make every read wait for a tick.
            _ => {
                let hash: ExpiringHash = self.check(record.value.typed()?)?;
                fields.iter().for_each(|field| self.depend_on(hash.deadline(field)));
            }
        }
        Some(record)
    }

    fn look_at(&self, key: &[u8]) -> Option<Record> {
        self.find(key, Lookup::NO_TOUCH, Extent::Whole)
    }

    fn peek(&self, key: &[u8]) -> Option<Value> {
        let (header, mut row) =
            self.row(key).filter(|(header, _)| !header.is_expired(self.expired_by))?;
        self.check(self.merged().decode(&header, &mut row))?;
        Some(row.value(header.kind))
    }

    fn get_partial(&self, key: &[u8], lookup: Lookup) -> Option<Record> {
        self.find(key, lookup, Extent::Partial)
    }

    fn cardinality(&self, key: &[u8], count: &dyn Fn() -> Option<u64>) -> Option<u64> {
        self.row(key)?.1.cardinality(count)
    }

    fn used(&self, key: &[u8]) -> Option<Used> {
        self.key_usage.map(|uses| uses.policy_statistic(ScanPosition::of(key), self.now()))
    }

    fn version(&self, key: &[u8]) -> u64 {
        let header = self.row(key).and_then(|(mut header, mut row)| {
            if header.fields != FieldExpiry::NONE && !header.is_expired(self.expired_by) {
                self.check(self.merged().decode(&header, &mut row))?;
                self.depend_on_fields(&row);
                let expired = row.value(header.kind).expired_fields(self.expired_by);
                header.version = version_after(header.version, expired);
            }
            Some(header)
        });
        match header {
            // A live key needs no slot.
            Some(header) if !header.is_expired(self.expired_by) => header.version,
            _ => version(self.tables, self.rules, Slot::of(key), key, header, self.expired_by),
        }
    }

    /// Replaces the count of expired fields in the version by that of the live ones among `fields`.
    /// It is inverted, so that it matches no version from a gateway that asks for the whole key's.
    fn fields_version(&self, key: &[u8], fields: &[Bytes]) -> u64 {
        let has_deadlines =
            self.row(key).is_some_and(|(header, _)| header.fields != FieldExpiry::NONE);
        let record = has_deadlines.then(|| self.record(key, Extent::Partial)).flatten();
        let hash = |record: &Record| self.check::<ExpiringHash>(record.value.typed()?);
        let Some((hash, record)) = record.as_ref().and_then(hash).zip(record) else {
            return self.version(key);
        };
        let live = fields.iter().filter(|field| hash.get(field, self.expired_by).is_some()).count();
        version_after(record.version % (1 << COUNTER_BITS), !live)
    }

    fn choose(&self, database: Option<u8>) -> Option<u8> {
        self.database.replace(database)
    }

    fn scan(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        self.scanner().and_then(|scanner| self.check(scanner.keys(from, limit))).unwrap_or_default()
    }

    fn is_damaged(&self, error: BadBytes) {
        self.check::<()>(Err(error));
    }

    fn len(&self) -> u64 {
        self.scanner().and_then(|scanner| self.check(scanner.len())).unwrap_or_default()
    }

    fn random_key(&self, choice: u64) -> Option<Bytes> {
        self.scanner().and_then(|scanner| self.check(scanner.random_key(choice))).flatten()
    }

    fn first_unserved(&self, first: Slot, last: Slot) -> Option<Slot> {
        first_unserved(self.ownership?, first, last)
    }

    fn script(&self, sha1: &[u8]) -> Option<Bytes> {
        script_rows::text(self.check(self.merged().get(&self.tables.scripts.key(sha1))).flatten())
    }

    fn may_load_script(&self, text: &[u8]) -> bool {
        let row =
            || self.check(self.merged().get(&self.tables.scripts.key(sha1_hex(text).as_ref())));
        self.tables.scripts.loaded_bytes + script_rows::charge(text) <= LOADED_BYTES_MAX
            || row().flatten().is_some_and(|row| !script_rows::is_evictable(&row.into_bytes()))
    }

    fn is_script_cold(&self, sha1: &[u8]) -> bool {
        let row = |key: &[u8]| self.check(self.merged().get(key)).flatten().map(Row::into_bytes);
        row(&self.tables.scripts.key(sha1)).is_some_and(|row| script_rows::is_evictable(&row))
            && !script_rows::is_recent(&row(&layout::SCRIPT_LRU).unwrap_or_default(), sha1)
    }

    fn count_in(&self, slots: &[Slot]) -> u64 {
        self.scanner().and_then(|scanner| self.check(scanner.count_in(slots))).unwrap_or_default()
    }
}
