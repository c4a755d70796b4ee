//! The reads by which a coordinator executes commands on the keys of other groups.
//!
//! They ignore locks, and any replica may serve them: the participant validates them when it
//! prepares. A large collection is fetched page by page, so the cost of a command depends on the
//! elements that it touches. A remote group is first asked to [withhold](super::shipment) large values.

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader, fields, tagged};
use kontiki_types::{LogTime, Slot};
use kontiki_values::collection::field_expiry::pages_version;
use kontiki_values::collection::pages::PageLocation;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Kind, Reply, Value};

use super::shipment::{Shipment, Summary, Withholding};
use crate::command::slot_ranges::{SlotRanges, split_served, to_ranges};
use crate::{Access, Lookup, Record};

/// The size at which a response with several keys or pages is cut short.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The first byte of a [`Detached::Withheld`], which is that of no [`Kind`].
const WITHHELD: u8 = u8::MAX;

/// A request for part of a group's state.
#[derive(Clone, Debug, PartialEq)]
pub enum Fetch {
    /// The state of these keys, or of a prefix of them.
    Keys(Vec<Bytes>),
    /// Up to `count` pages of a collection from page `first` on, if the key still has `version`.
    Pages {
        /// The collection's key.
        key: Bytes,
        /// The [version of its pages](pages_version) when its root row was read.
        version: u64,
        /// The first page number.
        first: u64,
        /// The number of consecutive page numbers.
        count: u64,
    },
    /// The keyspace version and the served slots.
    Keyspace,
    /// The number of keys of a database in the served slots.
    Count(u8),
    /// See [`Access::scan`].
    Scan {
        /// The database.
        database: u8,
        /// The first position.
        from: ScanPosition,
        /// The maximum number of keys.
        limit: u64,
    },
    /// See [`Access::random_key`].
    Random {
        /// The database.
        database: u8,
        /// The random number.
        choice: u64,
    },
    /// The source of the cached script with this SHA-1.
    Script(Bytes),
    /// Like [`Fetch::Keys`], but without the large values. Requires cluster version 7.
    KeysWithholding(Vec<Bytes>, Withholding),
    /// The result of a command. Requires cluster version 7.
    Shipment(Box<Shipment>),
}

tagged!(Fetch, "fetch", {
    1 => Keys { 0: keys }
    2 => Pages { key, version, first, count }
    3 => Keyspace {}
    4 => Count { 0: database }
    5 => Scan { database, from, limit }
    6 => Random { database, choice }
    7 => Script { 0: sha1 }
    8 => KeysWithholding { 0: keys, 1: withholding }
    9 => Shipment { 0: shipment }
});

/// The response to a [`Fetch`].
#[derive(Clone, Debug)]
pub enum Fetched {
    /// For [`Fetch::Keys`]: the group's log time, and the keys' states. A key in a slot that the
    /// group does not serve has none.
    Keys(LogTime, Vec<Option<KeyState>>),
    /// For [`Fetch::Pages`]: the pages by number, or none if the key has changed.
    Pages(Vec<(u64, Bytes)>),
    /// For [`Fetch::Keyspace`]: the group's log time, keyspace version and served slots.
    Keyspace(LogTime, u64, SlotRanges),
    /// For [`Fetch::Count`].
    Count(u64),
    /// The keys of a scan, a random key, or a script's source.
    Strings(Vec<Bytes>),
    /// For [`Fetch::Shipment`].
    Result(Box<ShipmentResult>),
    /// For [`Fetch::Shipment`]: a key has another version, or has migrated.
    Conflict,
    /// For [`Fetch::Shipment`]: the coordinator must execute the command itself.
    Declined,
}

tagged!(Fetched, "fetched state", {
    1 => Keys { 0: time, 1: keys }
    2 => Pages { 0: pages }
    3 => Keyspace { 0: time, 1: version, 2: slots }
    4 => Count { 0: count }
    5 => Strings { 0: strings }
    6 => Result { 0: result }
    7 => Conflict {}
    8 => Declined {}
});

/// The result of a [`Shipment`].
#[derive(Clone, Debug)]
pub struct ShipmentResult {
    pub(crate) reply: Reply,
    /// The keys that the command has modified, with their new states.
    pub(crate) changes: Vec<(Bytes, KeyState)>,
    /// The keys whose access counts for LRU and LFU.
    pub(crate) accessed: Vec<Bytes>,
    /// The keyspace hits and misses.
    pub(crate) lookups: (u64, u64),
    /// See [`Parsed::work_in`](crate::command::Parsed::work_in).
    pub(crate) work: u64,
    /// The command's budget steps, beyond its own allowance.
    pub(crate) steps: u64,
    /// The budget's charge for the values that the history and the command have written.
    pub(crate) written: u64,
}

fields!(ShipmentResult { reply, changes, accessed, lookups, work, steps, written });

/// The state of one key.
#[derive(Clone, Debug)]
pub struct KeyState {
    /// See [`Access::version`].
    pub version: u64,
    /// The expiry of a live key.
    pub expires: Option<LogTime>,
    /// The value, or `None` if the key is absent.
    pub value: Option<Detached>,
}

fields!(KeyState { version, expires, value });

/// A value that stays usable while its group applies further entries.
#[derive(Clone, Debug)]
pub enum Detached {
    /// A value that is entirely in memory.
    Whole(Value),
    /// The root row of a collection whose pages are fetched on demand.
    Paged(Kind, PageLocation, Bytes),
    /// A large value that stays in its group.
    Withheld(Summary),
}

impl Field for Detached {
    fn put(&self, out: &mut Vec<u8>) {
        let (kind, location, bytes) = match self {
            Self::Withheld(summary) => return (WITHHELD, *summary).put(out),
            Self::Paged(kind, location, root_row) => (*kind, Some(*location), root_row.clone()),
            Self::Whole(value) => match value.root_row() {
                Some((location, root_row)) => (value.kind(), Some(location), root_row),
                None => (value.kind(), None, value.to_bytes()),
            },
        };
        (kind, (location, bytes)).put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.peek() == Some(WITHHELD) {
            return <(u8, Summary)>::take(reader).map(|(_, summary)| Self::Withheld(summary));
        }
        Ok(match Field::take(reader)? {
            (kind, (Some(location), root_row)) => Self::Paged(kind, location, root_row),
            (Kind::String, (None, bytes)) => Self::Whole(Value::String(bytes)),
            (kind, (None, encoding)) => Self::Whole(Value::Encoded(kind, encoding)),
        })
    }
}

impl KeyState {
    /// Returns the size of the value, or of its root row.
    pub(crate) fn value_bytes(&self) -> usize {
        match &self.value {
            Some(Detached::Whole(value)) => value.weight(),
            Some(Detached::Paged(_, _, root_row)) => root_row.len(),
            Some(Detached::Withheld(_)) | None => 0,
        }
    }

    /// Reads the state of a key, without loading any pages.
    pub(crate) fn of(state: &dyn Access, key: &[u8]) -> Self {
        Self::read(state, key, None)
    }

    fn read(state: &dyn Access, key: &[u8], withholding: Option<Withholding>) -> Self {
        let found = Self::of_found(state.get_partial(key, Lookup::UNCOUNTED), withholding);
        if found.value.is_some() { found } else { Self { version: state.version(key), ..found } }
    }

    /// Like [`KeyState::of`], but gives an absent key version 0, which saves a lookup.
    pub(crate) fn of_record(state: &dyn Access, key: &[u8]) -> Self {
        Self::of_found(state.get_partial(key, Lookup::UNCOUNTED), None)
    }

    /// Converts the result of a lookup.
    pub(crate) fn of_found(record: Option<Record>, withholding: Option<Withholding>) -> Self {
        let Some(record) = record else { return Self { version: 0, expires: None, value: None } };
        if let Some(summary) = withholding.and_then(|it| it.summary(&record.value)) {
            let value = Some(Detached::Withheld(summary));
            return Self { version: record.version, expires: record.expires, value };
        }
        let root_row = if record.value.is_loaded() { None } else { record.value.root_row() };
        let value = match root_row {
            Some((location, root_row)) => Detached::Paged(record.value.kind(), location, root_row),
            None => Detached::Whole(record.value),
        };
        Self { version: record.version, expires: record.expires, value: Some(value) }
    }
}

impl Fetch {
    /// Returns a request for the state of `keys`.
    pub(crate) fn keys(keys: Vec<Bytes>, withholding: Option<Withholding>) -> Self {
        match withholding {
            Some(withholding) => Self::KeysWithholding(keys, withholding),
            None => Self::Keys(keys),
        }
    }

    /// Executes the request against a group's state. Declines a shipment, which could nest.
    pub fn execute(&self, state: &dyn Access) -> Fetched {
        let served = || split_served(state, &[(Slot::default(), Slot::LAST)]).0;
        match self {
            Self::Keys(keys) => Fetched::Keys(state.log_time(), key_states(state, keys, None)),
            Self::KeysWithholding(keys, withholding) => {
                Fetched::Keys(state.log_time(), key_states(state, keys, Some(*withholding)))
            }
            Self::Shipment(_) => Fetched::Declined,
            Self::Pages { key, version, first, count } => {
                let current = state.get(key).map(|record| {
                    let kind = record.value.kind();
                    let root_row =
                        matches!(kind, Kind::Hash | Kind::Stream).then(|| record.value.root_row());
                    root_row.flatten().map_or(record.version, |(location, root_row)| {
                        pages_version(kind, location, &root_row, record.version)
                    })
                });
                let is_unchanged = current == Some(*version);
                let numbers = (*first..first.saturating_add(*count)).filter(|_| is_unchanged);
                let pages = numbers.filter_map(|number| Some((number, state.page(key, number)?)));
                Fetched::Pages(take_bytes(pages, |(_, page)| page.len()))
            }
            Self::Keyspace => {
                Fetched::Keyspace(state.log_time(), state.keyspace_version(), to_ranges(&served()))
            }
            Self::Count(database) => {
                Fetched::Count(in_database(state, *database, || state.count_in(&served())))
            }
            Self::Scan { database, from, limit } => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                Fetched::Strings(in_database(state, *database, || state.scan(*from, limit)))
            }
            Self::Random { database, choice } => {
                let key = in_database(state, *database, || state.random_key(*choice));
                Fetched::Strings(key.into_iter().collect())
            }
            Self::Script(sha1) => Fetched::Strings(state.script(sha1).into_iter().collect()),
        }
    }
}

fn key_states(
    state: &dyn Access,
    keys: &[Bytes],
    withholding: Option<Withholding>,
) -> Vec<Option<KeyState>> {
    let read = |key: &Bytes| {
        let slot = Slot::of(key);
        state.first_unserved(slot, slot).is_none().then(|| KeyState::read(state, key, withholding))
    };
    let bytes = |key: &Option<KeyState>| match key.as_ref().and_then(|key| key.value.as_ref()) {
        Some(Detached::Whole(value)) => value.weight(),
        _ => 0,
    };
    take_bytes(keys.iter().map(read), bytes)
}

/// Collects items until they fill a response. Always takes the first.
fn take_bytes<T>(items: impl Iterator<Item = T>, bytes: impl Fn(&T) -> usize) -> Vec<T> {
    let (mut taken, mut total) = (Vec::new(), 0);
    for item in items {
        total += bytes(&item);
        if total > RESPONSE_BYTES_MAX && !taken.is_empty() {
            break;
        }
        taken.push(item);
    }
    taken
}

fn in_database<T>(state: &dyn Access, database: u8, read: impl FnOnce() -> T) -> T {
    let previous = state.choose(Some(database));
    let result = read();
    state.choose(previous);
    result
}
