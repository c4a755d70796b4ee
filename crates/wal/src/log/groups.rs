//! The in-memory index of each group's live records and their locations.
//!
//! Writes and replay update it through the same code, so a restart reconstructs exactly the
//! writer's state. Invariants after a successful recovery:
//! - `slots[i]` is the entry with index `first + i`. There are no holes, and terms never decrease.
//! - `first` is the base index plus one, or 1 if there is no base.
//! - `live[s]` is the total size of the live records in segment `s`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_raft::{Base, Entry, EntryData, HardState, Membership, Recovered, Stored, StoredRun};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{CollectBTree, GroupId, GroupMap, Index, LogId, Term};

use super::record::{Body, Decoder, Record};

/// Maximum number of entries per group. Guards against allocating by an index read from disk.
const ENTRIES_MAX: u64 = 1 << 26;

/// The approximate size of each `StoredRun` that recovery returns.
const RUN_BYTES: u64 = 64 << 10;

/// The persisted applied position of each group's state.
pub(super) type Applied = BTreeMap<GroupId, LogId>;

#[derive(Default)]
pub(super) struct Groups {
    groups: GroupMap<Group>,
    live: BTreeMap<u64, u64>,
    recovering: bool,
}

#[derive(Default)]
struct Group {
    hard_state: Option<(HardState, RecordLocation)>,
    base: Option<(Base, RecordLocation)>,
    first: u64,
    slots: VecDeque<Slot>,
    /// The entries' contents, parallel to `slots`. Used only during recovery.
    entries: VecDeque<Option<Entry<Bytes>>>,
    log_bytes: u64,
}

/// A live record's location: its segment, the offset of its frame, and its own size.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordLocation {
    pub segment: u64,
    pub offset: u32,
    pub bytes: u32,
}

impl RecordLocation {
    /// Creates a location. The offset fits in 32 bits, since segments are smaller than 4 GiB.
    pub(super) fn new(segment: u64, offset: u64, bytes: u32) -> Self {
        Self { segment, offset: u32::try_from(offset).unwrap_or(u32::MAX), bytes }
    }
}

/// An entry's term and location. `location.bytes` is 0 for a hole, whose entry was copied forward
/// to a later segment.
#[derive(Clone, Copy, Default)]
struct Slot {
    term: Term,
    location: RecordLocation,
}

/// The live bytes per segment.
struct Live<'a>(&'a mut BTreeMap<u64, u64>);

impl Live<'_> {
    fn add(&mut self, location: RecordLocation) {
        if location.bytes > 0 {
            *self.0.entry(location.segment).or_default() += u64::from(location.bytes);
        }
    }

    fn remove(&mut self, location: RecordLocation) {
        if let Some(bytes) = self.0.get_mut(&location.segment) {
            *bytes = bytes.saturating_sub(u64::from(location.bytes));
        }
    }
}

impl Groups {
    /// Creates an empty index that also retains entry contents, for [`Groups::finish_recovery`].
    pub(super) fn recovering() -> Self {
        Self { recovering: true, ..Self::default() }
    }

    /// Replays all records of the frame at `offset` in `segment`.
    pub(super) fn replay(&mut self, segment: u64, offset: u64, body: Bytes) -> Result<(), String> {
        for record in Decoder::new(body) {
            let record = record.map_err(|_| "malformed record in a frame with a valid CRC")?;
            let bytes = u32::try_from(record.bytes).unwrap_or(u32::MAX);
            let location = RecordLocation::new(segment, offset, bytes);
            self.apply_record(record, location)?;
        }
        Ok(())
    }

    pub(super) fn apply_record(
        &mut self,
        record: Record,
        location: RecordLocation,
    ) -> Result<(), String> {
        let group = record.group;
        match (record.body, record.rewritten) {
            (Body::HardState(state), false) => self.set_hard_state(group, state, location),
            (Body::HardState(state), true) => self.fill_hard_state(group, state, location),
            (Body::Base(base), false) => self.set_base(group, base, location),
            (Body::Base(base), true) => self.fill_base(group, base, location),
            (Body::Truncate(from), _) => self.truncate(group, from),
            (Body::Entry(entry), false) => self.append(group, &entry, location)?,
            (Body::Entry(entry), true) => self.fill_entry(group, entry, location)?,
            (Body::Forget, _) => self.forget(group),
        }
        Ok(())
    }

    /// Sets the hard state of `group`.
    pub(super) fn set_hard_state(
        &mut self,
        group: GroupId,
        state: HardState,
        location: RecordLocation,
    ) {
        let bytes = if injected(InjectedBug::VoteLostByRecycling) { 0 } else { location.bytes };
        let location = RecordLocation { bytes, ..location };
        let mut live = Live(&mut self.live);
        live.add(location);
        let group = self.groups.get_or_default(group);
        if let Some((_, old)) = group.hard_state.replace((state, location)) {
            live.remove(old);
        }
    }

    /// Sets the base of `group`, and drops the entries that it makes obsolete.
    pub(super) fn set_base(&mut self, group: GroupId, base: Base, location: RecordLocation) {
        let mut live = Live(&mut self.live);
        live.add(location);
        let group = self.groups.get_or_default(group);
        group.start_after(base.id, &mut live);
        if let Some((_, old)) = group.base.replace((base, location)) {
            live.remove(old);
        }
    }

    /// Drops the entries of `group` at and after `from`.
    pub(super) fn truncate(&mut self, group: GroupId, from: Index) {
        let mut live = Live(&mut self.live);
        self.groups.get_or_default(group).truncate(from.get(), &mut live);
    }

    /// Appends an entry to `group`, replacing any entries at and after its index.
    pub(super) fn append(
        &mut self,
        group: GroupId,
        entry: &Entry<Bytes>,
        location: RecordLocation,
    ) -> Result<(), String> {
        let (index, term) = (entry.id.index.get(), entry.id.term);
        let mut live = Live(&mut self.live);
        let group = self.groups.get_or_default(group);
        if group.base.as_ref().is_some_and(|(base, _)| index <= base.id.index.get()) {
            return Ok(());
        }
        group.truncate(index, &mut live);
        group.ensure_slot(index, self.recovering)?;
        group.put(
            index,
            Slot { term, location },
            self.recovering.then(|| entry.clone()),
            &mut live,
        );
        Ok(())
    }

    /// Replays an original or copied-forward entry from a segment index, like [`Groups::append`]
    /// but without its content. The content is loaded later if needed; see
    /// [`Groups::unloaded_frames`].
    pub(super) fn append_indexed(
        &mut self,
        group: GroupId,
        id: LogId,
        rewritten: bool,
        location: RecordLocation,
    ) -> Result<(), String> {
        let (index, term) = (id.index.get(), id.term);
        let mut live = Live(&mut self.live);
        let group = self.groups.get_or_default(group);
        if group.base.as_ref().is_some_and(|(base, _)| index <= base.id.index.get()) {
            return Ok(());
        }
        if !rewritten {
            group.truncate(index, &mut live);
        }
        group.ensure_slot(index, self.recovering)?;
        let present = group.slot(index).copied().unwrap_or_default();
        if present.location.bytes == 0 || present.term == term {
            group.put(index, Slot { term, location }, None, &mut live);
        }
        Ok(())
    }

    /// Drops all records of `group`.
    pub(super) fn forget(&mut self, group: GroupId) {
        let Some(mut group) = self.groups.remove(group) else { return };
        let mut live = Live(&mut self.live);
        group.truncate(0, &mut live);
        for location in [group.hard_state.map(|state| state.1), group.base.map(|base| base.1)] {
            live.remove(location.unwrap_or_default());
        }
    }

    // The `fill_*` methods replay copied-forward records. Such a record fills a gap or relocates an
    // identical record, but never overrides a different one.
    fn fill_hard_state(&mut self, group: GroupId, state: HardState, location: RecordLocation) {
        let mut live = Live(&mut self.live);
        let group = self.groups.get_or_default(group);
        match &mut group.hard_state {
            Some((present, _)) if *present != state => {}
            present => {
                if let Some((_, old)) = present.replace((state, location)) {
                    live.remove(old);
                }
                live.add(location);
            }
        }
    }

    fn fill_base(&mut self, group: GroupId, base: Base, location: RecordLocation) {
        let mut live = Live(&mut self.live);
        let group = self.groups.get_or_default(group);
        match &group.base {
            Some((present, _)) if *present != base => {}
            _ => {
                group.start_after(base.id, &mut live);
                if let Some((_, old)) = group.base.replace((base, location)) {
                    live.remove(old);
                }
                live.add(location);
            }
        }
    }

    fn fill_entry(
        &mut self,
        group: GroupId,
        entry: Entry<Bytes>,
        location: RecordLocation,
    ) -> Result<(), String> {
        let (index, term) = (entry.id.index.get(), entry.id.term);
        let mut live = Live(&mut self.live);
        let group = self.groups.get_or_default(group);
        if group.base.as_ref().is_some_and(|(base, _)| index <= base.id.index.get()) {
            return Ok(());
        }
        group.ensure_slot(index, self.recovering)?;
        let present = group.slot(index).copied().unwrap_or_default();
        if present.location.bytes == 0 || present.term == term {
            group.put(index, Slot { term, location }, self.recovering.then_some(entry), &mut live);
        }
        Ok(())
    }

    /// Returns the location of the entry of `group` at `index`, if the log has it.
    pub(super) fn location(&self, group: GroupId, index: Index) -> Option<RecordLocation> {
        let slot = self.groups.get(group)?.slot(index.get())?;
        (slot.location.bytes > 0).then_some(slot.location)
    }

    /// Returns whether the live entry `id` of `group` is in the same frame as `location`.
    pub(super) fn contains_at(&self, group: GroupId, id: LogId, location: RecordLocation) -> bool {
        let slot = self.groups.get(group).and_then(|group| group.slot(id.index.get()));
        slot.is_some_and(|slot| {
            slot.term == id.term
                && (slot.location.segment, slot.location.offset)
                    == (location.segment, location.offset)
        })
    }

    /// Returns whether a record read from `segment` is the live copy.
    pub(super) fn is_live(&self, record: &Record, segment: u64) -> bool {
        let Some(group) = self.groups.get(record.group) else { return false };
        match &record.body {
            Body::HardState(state) => group
                .hard_state
                .as_ref()
                .is_some_and(|(present, location)| present == state && location.segment == segment),
            Body::Base(base) => group
                .base
                .as_ref()
                .is_some_and(|(present, location)| present == base && location.segment == segment),
            Body::Entry(entry) => group
                .slot(entry.id.index.get())
                .is_some_and(|slot| slot.term == entry.id.term && slot.location.segment == segment),
            Body::Truncate(_) | Body::Forget => false,
        }
    }

    /// Returns the live bytes in `segment`.
    pub(super) fn live(&self, segment: u64) -> u64 {
        self.live.get(&segment).copied().unwrap_or(0)
    }

    /// Returns the live bytes in all segments.
    pub(super) fn live_total(&self) -> u64 {
        self.live.values().sum()
    }

    /// Forgets a released segment.
    pub(super) fn drop_segment(&mut self, segment: u64) {
        self.live.remove(&segment);
    }

    /// Returns the on-disk size of the entries of `group`.
    pub(super) fn log_bytes(&self, group: GroupId) -> u64 {
        self.groups.get(group).map_or(0, |group| group.log_bytes)
    }

    /// Returns the groups that have records in the log.
    pub(super) fn ids(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups.keys()
    }

    /// Returns each group's last index.
    pub(super) fn last_indexes(&self) -> BTreeMap<GroupId, Index> {
        self.groups.iter().map(|(id, group)| (id, group.last_index())).collect_btree()
    }

    /// Checks every group's invariants after replay.
    pub(super) fn check(&self) -> Result<(), String> {
        for (id, group) in self.groups.iter() {
            group.check().map_err(|detail| format!("group {id}: {detail}"))?;
        }
        Ok(())
    }

    /// Returns the frame offsets, by segment, of the entries that [`Groups::finish_recovery`] needs
    /// and that are not loaded yet. Entries covered by `applied` are not needed.
    pub(super) fn unloaded_frames(&self, applied: &Applied) -> BTreeMap<u64, BTreeSet<u32>> {
        let mut missing: BTreeMap<u64, BTreeSet<u32>> = BTreeMap::new();
        for (id, group) in self.groups.iter() {
            let stored = group.applied_count(applied.get(&id));
            for (entry, slot) in group.entries.iter().zip(&group.slots).skip(stored) {
                if entry.is_none() {
                    missing.entry(slot.location.segment).or_default().insert(slot.location.offset);
                }
            }
        }
        missing
    }

    /// Stores the content of an entry read from the frame at `location`, if that is its live copy.
    pub(super) fn load_entry(
        &mut self,
        group: GroupId,
        entry: Entry<Bytes>,
        location: RecordLocation,
    ) {
        if !self.contains_at(group, entry.id, location) {
            return;
        }
        let Some(group) = self.groups.get_mut(group) else { return };
        let at = entry.id.index.get().checked_sub(group.first);
        let at = at.and_then(|at| usize::try_from(at).ok());
        if let Some(content) = at.and_then(|at| group.entries.get_mut(at)) {
            *content = Some(entry);
        }
    }

    /// Ends recovery and returns each group's state. Entries covered by `applied` are returned only
    /// as metadata.
    pub(super) fn finish_recovery(
        &mut self,
        applied: &Applied,
    ) -> BTreeMap<GroupId, Recovered<Bytes>> {
        self.recovering = false;
        let mut recovered = BTreeMap::new();
        for (id, group) in self.groups.iter_mut() {
            let stored = group.applied_count(applied.get(&id));
            let base = group.base.as_ref().map(|(base, _)| base.clone());
            let applied = base.as_ref().map_or(Index(0), |base| base.id.index);
            let hard_state = group.hard_state.map(|(state, _)| state).unwrap_or_default();
            let runs = group.runs(stored);
            let mut entries = std::mem::take(&mut group.entries);
            let memberships = entries.drain(..stored).flatten().filter_map(configuration).collect();
            let entries = entries.into_iter().flatten().collect();
            let stored = Stored { runs, memberships };
            recovered.insert(id, Recovered { hard_state, base, stored, entries, applied });
        }
        recovered
    }
}

fn configuration(entry: Entry<Bytes>) -> Option<(LogId, Arc<Membership>)> {
    match entry.data {
        EntryData::Membership(membership) => Some((entry.id, membership)),
        EntryData::Noop | EntryData::Command(_) => None,
    }
}

impl Group {
    fn last_index(&self) -> Index {
        match (self.slots.is_empty(), &self.base) {
            (false, _) => Index(self.first + self.slots.len() as u64 - 1),
            (true, Some((base, _))) => base.id.index,
            (true, None) => Index(0),
        }
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn truncate(&mut self, from: u64, live: &mut Live<'_>) {
        let keep = usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX);
        while self.slots.len() > keep {
            let location =
                self.slots.pop_back().map_or_else(RecordLocation::default, |slot| slot.location);
            self.log_bytes -= u64::from(location.bytes);
            live.remove(location);
        }
        self.entries.truncate(keep);
    }

    fn start_after(&mut self, id: LogId, live: &mut Live<'_>) {
        let conflict = self
            .slot(id.index.get())
            .is_some_and(|slot| slot.location.bytes > 0 && slot.term != id.term);
        if conflict {
            self.truncate(0, live);
        }
        while !self.slots.is_empty() && self.first <= id.index.get() {
            let location =
                self.slots.pop_front().map_or_else(RecordLocation::default, |slot| slot.location);
            self.entries.pop_front();
            self.first += 1;
            self.log_bytes -= u64::from(location.bytes);
            live.remove(location);
        }
    }

    /// Ensures that `index` has a slot, adding holes if it is not adjacent to the existing ones.
    fn ensure_slot(&mut self, index: u64, recovering: bool) -> Result<(), String> {
        if self.slots.is_empty() {
            self.first = index;
        }
        let span = self.first.max(index) - self.first.min(index);
        if span >= ENTRIES_MAX {
            return Err(format!("entries {} and {index} are too far apart", self.first));
        }
        while index < self.first {
            self.first -= 1;
            self.slots.push_front(Slot::default());
            if recovering {
                self.entries.push_front(None);
            }
        }
        while index >= self.first + self.slots.len() as u64 {
            self.slots.push_back(Slot::default());
            if recovering {
                self.entries.push_back(None);
            }
        }
        Ok(())
    }

    fn put(&mut self, index: u64, slot: Slot, entry: Option<Entry<Bytes>>, live: &mut Live<'_>) {
        let at = (index - self.first) as usize;
        live.add(slot.location);
        let old = std::mem::replace(&mut self.slots[at], slot).location;
        live.remove(old);
        self.log_bytes = self.log_bytes + u64::from(slot.location.bytes) - u64::from(old.bytes);
        // During recovery, an entry without content is read from its frame later.
        if let Some(content) = self.entries.get_mut(at) {
            *content = entry;
        }
    }

    /// Returns the number of leading entries that `applied` covers, or 0 if it does not match the
    /// log.
    fn applied_count(&self, applied: Option<&LogId>) -> usize {
        let Some(applied) = applied else { return 0 };
        let index = applied.index.get();
        match self.slot(index) {
            Some(slot) if slot.term == applied.term => (index - self.first) as usize + 1,
            _ => 0,
        }
    }

    /// Returns the first `count` entries as single-term runs of about [`RUN_BYTES`].
    fn runs(&self, count: usize) -> Vec<StoredRun> {
        let mut runs: Vec<StoredRun> = Vec::new();
        for (slot, index) in self.slots.iter().zip(self.first..).take(count) {
            let (index, bytes) = (Index(index), u64::from(slot.location.bytes));
            match runs.last_mut() {
                Some(run) if run.last.term == slot.term && run.bytes < RUN_BYTES => {
                    run.last.index = index;
                    run.bytes += bytes;
                }
                _ => {
                    let last = LogId::new(slot.term, index);
                    runs.push(StoredRun { first: index, last, bytes });
                }
            }
        }
        runs
    }

    fn check(&self) -> Result<(), String> {
        let base = self.base.as_ref().map_or(LogId::ZERO, |(base, _)| base.id);
        let expected_first = base.index.get() + 1;
        if !self.slots.is_empty() && self.first != expected_first {
            return Err(format!(
                "entries {expected_first} to {} are missing",
                self.first.saturating_sub(1)
            ));
        }
        let mut term = base.term;
        for (slot, index) in self.slots.iter().zip(self.first..) {
            if slot.location.bytes == 0 {
                return Err(format!("entry {index} is missing"));
            }
            if slot.term < term {
                return Err(format!("entry {index} has term {}, after {term}", slot.term));
            }
            term = slot.term;
        }
        Ok(())
    }
}
