//! The dry run of a part: its commands execute on an overlay over one group's state.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::{LogTime, Slot};
use kontiki_values::{BadBytes, PatchedString, Rules, Value};

use crate::budget::{BATCH_EFFORT_MAX, Budget, Scope, Usage, reply_weight};
use crate::command::import::is_following;
use crate::command::run::REPLY_BYTES_MAX;
use crate::command::txn::protocol::Part;
use crate::command::txn::vote::Vote;
use crate::command::{LARGE, Parsed, ScanPosition, Write};
use crate::{Access, AccessMut, Lookup, Meter, Record};

/// Executes a part against `state`, in which keys have expired by the part's timestamp. Returns `None`
/// if it is too expensive, or if a command needs more than its keys.
///
/// The vote has no log time, and a read set only if `with_reads`.
pub fn dry_run(part: &Part, state: &dyn Access, with_reads: bool) -> Option<Vote> {
    // Speculation knows which commands an import refuses.
    if is_following(state.import_epoch()) {
        return None;
    }
    let mut keys = BTreeMap::new();
    for (_, write) in &part.writes {
        write.each_key(&mut |key| drop(keys.insert(&key[..], OverlayKey::default())));
    }
    let mut overlay = Overlay {
        base: state,
        now: part.now,
        keys,
        usage: Usage::new(Budget::IN_RUN, Scope::Command),
        has_modified: false,
        valid_until: Cell::new(None),
        has_strayed: Cell::new(false),
    };
    let (mut replies, mut effort, mut reply_bytes) = (Vec::new(), 0, 0);
    for (_, write) in &part.writes {
        let Write::Exec { commands, .. } = write else { return None };
        for command in commands {
            let estimate = Some(command.effort_in(&overlay)).filter(|it| *it < LARGE)?;
            (overlay.usage, overlay.has_modified) =
                (Usage::new(Budget::IN_RUN, Scope::Command), false);
            let reply = match command {
                Parsed::Read(read) => read.execute(&overlay),
                Parsed::Write(write) => write.execute(&mut overlay),
            };
            effort += overlay.usage.effort().max(estimate as u64);
            reply_bytes += reply_weight(&reply);
            let is_expensive =
                effort > BATCH_EFFORT_MAX || reply_bytes > REPLY_BYTES_MAX as u64 / 2;
            if is_expensive || overlay.meter().is_aborted() || overlay.has_strayed.get() {
                return None;
            }
            replies.push((reply, overlay.has_modified));
        }
    }
    let reads = overlay.keys.iter().filter(|_| with_reads).filter_map(|(key, state)| {
        let version = state.stored.get()?.as_ref().map(|record| record.version);
        Some((Bytes::copy_from_slice(key), version))
    });
    let (reads, valid_until) = (reads.collect(), overlay.valid_until.get());
    Some(Vote { valid_until, replies, reads, ..Vote::default() })
}

/// A declared key. In both fields, an inner `None` means that it is absent.
#[derive(Default)]
struct OverlayKey {
    /// Its record in the group's state, once a command has needed that.
    stored: OnceCell<Option<Record>>,
    modified: Option<Option<Record>>,
}

struct Overlay<'a> {
    base: &'a dyn Access,
    now: LogTime,
    keys: BTreeMap<&'a [u8], OverlayKey>,
    /// The budget usage of the running command, and whether it has had an effect.
    usage: Usage,
    has_modified: bool,
    valid_until: Cell<Option<LogTime>>,
    /// Whether a command has asked for anything but the value of a declared key.
    has_strayed: Cell<bool>,
}

impl Overlay<'_> {
    fn stray<T: Default>(&self) -> T {
        self.has_strayed.set(true);
        T::default()
    }

    /// Returns a key's live record.
    fn record(&self, key: &[u8]) -> Option<&Record> {
        let Some(state) = self.keys.get(key) else { return self.stray() };
        let stored = || {
            let record = self.base.get_partial(key, Lookup::UNCOUNTED);
            record.filter(|record| self.is_live(record))
        };
        state.modified.as_ref().unwrap_or_else(|| state.stored.get_or_init(stored)).as_ref()
    }

    /// Returns whether a record has not expired. If so, the vote is valid only until it or one of its
    /// fields does.
    fn is_live(&self, record: &Record) -> bool {
        let is_live = record.is_live(self.now);
        let expiry = record.next_expiry(self.now).filter(|_| is_live);
        self.valid_until.set(expiry.into_iter().chain(self.valid_until.get()).min());
        is_live
    }

    fn set(&mut self, key: &[u8], record: Option<Record>) {
        let record = record.inspect(|record| self.meter().write(key, &record.value));
        let record = record.filter(|record| self.is_live(record));
        self.has_modified = true;
        match self.keys.get_mut(key) {
            Some(state) => state.modified = Some(record),
            None => self.stray(),
        }
    }
}

impl Access for Overlay<'_> {
    fn now(&self) -> LogTime {
        self.now
    }

    fn rules(&self) -> Rules {
        self.base.rules()
    }

    fn meter(&self) -> Meter<'_> {
        self.usage.meter()
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        // Charge first, so that a long patched string is not assembled.
        let record = self.record(key).filter(|record| self.meter().read(key, &record.value))?;
        Some(Record { value: record.value.clone().contiguous(), ..*record })
    }

    fn get_partial(&self, key: &[u8], _: Lookup) -> Option<Record> {
        self.record(key).filter(|record| self.meter().read_partial(key, &record.value)).cloned()
    }

    fn peek(&self, key: &[u8]) -> Option<Value> {
        self.record(key).map(|record| record.value.clone())
    }

    fn is_damaged(&self, error: BadBytes) {
        self.base.is_damaged(error);
    }

    fn first_unserved(&self, first: Slot, last: Slot) -> Option<Slot> {
        self.base.first_unserved(first, last)
    }

    fn version(&self, _: &[u8]) -> u64 {
        self.stray()
    }

    fn scan(&self, _: ScanPosition, _: usize) -> Vec<Bytes> {
        self.stray()
    }

    fn len(&self) -> u64 {
        self.stray()
    }

    fn random_key(&self, _: u64) -> Option<Bytes> {
        self.stray()
    }
}

impl AccessMut for Overlay<'_> {
    fn put_value(&mut self, key: &[u8], value: Value, expires: Option<LogTime>) {
        self.set(key, Some(Record { value, expires, version: 0 }));
    }

    fn put_patched(&mut self, key: &[u8], value: PatchedString, expires: Option<LogTime>) {
        let value = self.meter().patch(self.rules(), key, value);
        self.put_value(key, value, expires);
    }

    fn set_expiry(&mut self, key: &[u8], expires: Option<LogTime>) {
        let Some(Record { value, .. }) = self.get_partial(key, Lookup::UNCOUNTED) else { return };
        match PatchedString::of(&value) {
            Some(string) => self.put_patched(key, string, expires),
            None => self.put_value(key, value, expires),
        }
    }

    /// Takes a modified value out of the overlay, so that repeated updates do not copy it.
    fn borrow(&mut self, key: &[u8]) -> Option<Record> {
        match self.keys.get_mut(key).and_then(|state| state.modified.as_mut()?.as_mut()) {
            Some(Record { value: value @ Value::Collection(_), expires, version }) => {
                let value = std::mem::replace(value, Value::String(Bytes::new()));
                Some(Record { value, expires: *expires, version: *version })
            }
            _ => self.get(key),
        }
    }

    fn give_back(&mut self, key: &[u8], value: Value) {
        if let Some(OverlayKey { modified: Some(Some(record)), .. }) = self.keys.get_mut(key) {
            record.value = value;
        }
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let is_live = self.record(key).is_some();
        if is_live {
            self.set(key, None);
        }
        is_live
    }

    fn emit_message(&mut self, _: bool, _: &Bytes, _: &Bytes) {
        self.has_modified = true;
    }

    fn clear(&mut self) {
        self.stray()
    }
}
