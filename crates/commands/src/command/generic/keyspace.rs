//! Whole-keyspace commands.

use bytes::{Buf, Bytes};
use kontiki_types::{DATABASES, LogTime, PAGE_MARK, Slot, split_key};
use kontiki_values::position::ScanPosition;
use kontiki_values::{Kind, Reply};

use crate::budget::SLOT_TABLE_STEPS;
use crate::command::framework::args::{Args, fail, is, parse_cursor, parse_integer};
use crate::command::framework::declare::{Cost, ReadCommand, Spread, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group};
use crate::command::framework::error;
use crate::command::framework::reply::key_name;
use crate::command::slot_ranges::list_key;
use crate::command::txn::swap_db::{self, SwapShare};
use crate::command::txn::writes::SwapSlots;
use crate::command::{Parsed, glob};
use crate::{Access, AccessMut};

pub(crate) const COMMANDS: &[&Entry] =
    &[&DBSIZE, &FLUSHALL, &FLUSHDB, &KEYS, &RANDOMKEY, &SCAN, &SWAPDB];

const DBSIZE: Entry = Entry::new("dbsize", 1, Group::Server, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Keyspace])
    .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
    .parses_to::<DbSize>(|_| Ok(DbSize {}.into()))
    .doc("O(1)", "Returns the number of keys in the selected database.");

command! {
    /// DBSIZE.
    read 18: DbSize [] {}
}

impl ReadCommand for DbSize {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        Ok(Reply::Integer(state.len().cast_signed()))
    }

    fn spread(&self) -> Spread {
        Spread::Everywhere
    }
}

const FLUSHALL: Entry = Entry::new("flushall", -1, Group::Server, "1.0.0")
    .flags(&[Flag::Write])
    .categories(&[Category::Dangerous, Category::Keyspace])
    .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
    .syntax("[flush_type:ASYNC|SYNC]")
    .parses_to::<Flush>(parse_flush)
    .doc("O(N) in the number of keys", "Deletes all keys in all databases.");

const FLUSHDB: Entry = Entry::new("flushdb", -1, Group::Server, "1.0.0")
    .flags(&[Flag::Write])
    .categories(&[Category::Dangerous, Category::Keyspace])
    .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
    .syntax("[flush_type:ASYNC|SYNC]")
    .parses_to::<Flush>(parse_flush)
    .doc("O(N) in the number of keys", "Deletes all keys in the selected database.");

command! {
    /// FLUSHDB, FLUSHALL.
    write 19: Flush [] {}
}

impl WriteCommand for Flush {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.clear();
        Ok(Reply::Ok)
    }

    fn spread(&self) -> Spread {
        Spread::Everywhere
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }

    fn empties_all(&self) -> bool {
        true
    }
}

fn parse_flush(args: &Args<'_>) -> Result<Parsed, Reply> {
    match &args[1..] {
        [] => Ok(Flush {}.into()),
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => Ok(Flush {}.into()),
        _ => fail(error::SYNTAX),
    }
}

const KEYS: Entry = Entry::new("keys", 2, Group::Generic, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Dangerous, Category::Keyspace])
    .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
    .syntax("pattern")
    .parses_to::<Keys>(|args| Ok(Keys { pattern: args.at(1) }.into()))
    .doc(
        "O(N) in the number of keys of the database",
        "Returns the keys that match a glob pattern.",
    );

command! {
    /// KEYS.
    read 14: Keys [] {
        /// A glob pattern.
        pattern: Bytes,
    }
}

/// The number of keys that KEYS reads per batch.
const KEYS_PAGE: usize = 1024;

impl ReadCommand for Keys {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let mut matches = Vec::new();
        let mut from = Some(ScanPosition::START);
        // Charge the scan to a reserved key, which cannot collide with a client's key.
        let keys = usize::try_from(state.len()).unwrap_or(usize::MAX);
        state.meter().scan_elements(&PAGE_MARK, keys, 0)?;
        while let Some(position) = from {
            let (keys, next) = scan_page(state, position, KEYS_PAGE);
            for key in &keys {
                list_key(state.meter(), Some(&self.pattern), key, &mut matches)?;
            }
            from = next;
        }
        Ok(Reply::Array(matches))
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn spread(&self) -> Spread {
        Spread::Everywhere
    }
}

const RANDOMKEY: Entry = Entry::new("randomkey", 1, Group::Generic, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Keyspace])
    .parses_to::<RandomKey>(|args| Ok(RandomKey { choice: args.random() }.into()))
    .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
    .doc("O(1)", "Returns a random key.")
    .differs(
        "In a sharded cluster, it picks a group, weighted by its number of slots, and then a key \
         in that group.",
    );

command! {
    /// RANDOMKEY.
    read 15: RandomKey [] {
        /// The random number that selects the key, chosen by the gateway.
        choice: u64,
    }
}

/// The maximum number of samples per RANDOMKEY. `SEED_STEP` advances the seed between samples.
const SAMPLES_MAX: u64 = 16;
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl ReadCommand for RandomKey {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        state.meter().work(SLOT_TABLE_STEPS)?;
        // The sampled key may be in a frozen or migrated slot, so try a few times.
        let sample =
            |nth: u64| state.random_key(self.choice.wrapping_add(nth.wrapping_mul(SEED_STEP)));
        let is_served = |key: &Bytes| {
            let slot = Slot::of(key);
            state.first_unserved(slot, slot).is_none()
        };
        let mut samples = (0..SAMPLES_MAX).map_while(sample);
        Ok(samples.find(is_served).map_or(Reply::Nil, |key| Reply::Bulk(key_name(&key))))
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn spread(&self) -> Spread {
        Spread::Everywhere
    }
}

const SCAN: Entry = Entry::new("scan", -2, Group::Generic, "2.8.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Keyspace])
    .syntax("cursor [MATCH pattern] [COUNT count] [TYPE type]")
    .parses_to::<Scan>(parse_scan)
    .also::<ScanKind>()
    .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
    .doc("O(COUNT) for each call", "Iterates over the keys with a cursor.");

command! {
    /// SCAN.
    read 17: Scan [] {
        /// The position to resume from.
        from: ScanPosition,
        /// The glob pattern that keys must match.
        pattern: Option<Bytes>,
        /// The approximate number of keys to examine.
        count: u64,
        /// Whether TYPE named an unknown type, so that no key matches.
        other_type: bool,
    }
}

command! {
    /// SCAN with TYPE.
    read 28: ScanKind [] {
        from: ScanPosition,
        pattern: Option<Bytes>,
        count: u64,
        /// The type that values must have.
        kind: Kind,
    }
}

/// The arguments of SCAN, with or without TYPE.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    /// The position to resume from.
    pub from: ScanPosition,
    /// The glob pattern that keys must match.
    pub pattern: Option<Bytes>,
    /// The approximate number of keys to examine.
    pub count: u64,
    /// The TYPE filter: `None` for any type, `Some(None)` for an unknown type.
    pub kind: Option<Option<Kind>>,
}

impl ScanRequest {
    /// Extracts the arguments of a SCAN. Returns `None` for other commands.
    pub fn of(command: &Parsed) -> Option<Self> {
        if let Some(Scan { from, pattern, count, other_type }) = command.data() {
            let (from, pattern, count) = (*from, pattern.clone(), *count);
            return Some(Self { from, pattern, count, kind: other_type.then_some(None) });
        }
        let ScanKind { from, pattern, count, kind } = command.data()?;
        let (from, pattern, count) = (*from, pattern.clone(), *count);
        Some(Self { from, pattern, count, kind: Some(Some(*kind)) })
    }
}

impl From<ScanRequest> for Parsed {
    fn from(ScanRequest { from, pattern, count, kind }: ScanRequest) -> Self {
        match kind {
            Some(Some(kind)) => ScanKind { from, pattern, count, kind }.into(),
            kind => Scan { from, pattern, count, other_type: kind.is_some() }.into(),
        }
    }
}

const SWAPDB: Entry = Entry::new("swapdb", 3, Group::Server, "4.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Dangerous, Category::Keyspace])
    .syntax("index1# index2#")
    .also::<SwapSlots>()
    .parses_to::<SwapDb>(|args| {
        let number = |at: usize, refusal| {
            let number = args.integer(at).ok().and_then(|number| i32::try_from(number).ok());
            number.ok_or_else(|| error::fixed(refusal))
        };
        let numbers = [number(1, error::FIRST_DATABASE)?, number(2, error::SECOND_DATABASE)?];
        let database = |number: i32| u8::try_from(number).ok().filter(|number| *number < DATABASES);
        match numbers.map(database) {
            [Some(one), Some(other)] => Ok(SwapDb { one, other }.into()),
            _ => fail(error::DATABASE),
        }
    })
    .doc("O(N) in the number of keys of both databases", "Swaps the contents of two databases.")
    .differs("Limited to 131,072 keys.");

command! {
    /// SWAPDB.
    write 152 long: SwapDb [] { one: u8, other: u8 }
}

impl WriteCommand for SwapDb {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let databases = [self.one, self.other];
        let share = SwapShare::of(state, databases);
        swap_db::validation_error([&share]).map_or(Ok(()), Err)?;
        share.charge(state, databases)?;
        share.swap(state, databases);
        Ok(Reply::Ok)
    }
}

/// The most keys that one SCAN call examines, regardless of COUNT. A larger reply would delay other
/// clients.
const SCAN_COUNT_MAX: u64 = 1 << 16;

impl ReadCommand for Scan {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Self { from, pattern, count, other_type } = self;
        scan_reply(state, *from, *count, pattern.as_ref(), |_| !other_type)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn spread(&self) -> Spread {
        Spread::Everywhere
    }

    fn start_slot(&self) -> Option<Slot> {
        Some(self.from.slot())
    }
}

impl ReadCommand for ScanKind {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Self { from, pattern, count, kind } = self;
        let is_wanted =
            |key: &Bytes| state.get(key).is_some_and(|record| record.value.kind() == *kind);
        scan_reply(state, *from, *count, pattern.as_ref(), is_wanted)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn spread(&self) -> Spread {
        Spread::Everywhere
    }

    fn start_slot(&self) -> Option<Slot> {
        Some(self.from.slot())
    }
}

/// Executes one SCAN call, returning the keys that pass `pattern` and `is_wanted`.
fn scan_reply(
    state: &dyn Access,
    from: ScanPosition,
    count: u64,
    pattern: Option<&Bytes>,
    is_wanted: impl Fn(&Bytes) -> bool,
) -> Result<Reply, Reply> {
    let (rules, count) = (state.rules(), count.clamp(1, SCAN_COUNT_MAX) as usize);
    let from = from.resolve(rules);
    let (mut keys, mut next) = scan_page(state, from, count);
    // Stop at the first slot that this group does not serve. Its owner continues from the cursor.
    let last = next.unwrap_or(ScanPosition::LAST).slot();
    if let Some(end) = state.first_unserved(from.slot(), last) {
        keys.retain(|key| Slot::of(key) < end);
        next = Some(ScanPosition::start_of(end));
    }
    let meter = state.meter();
    meter.scan_elements(&PAGE_MARK, keys.len(), 0)?;
    let mut matches = Vec::with_capacity(keys.len());
    for mut key in keys {
        let name = split_key(&key).1;
        if glob::matches_optional(meter, pattern.map(AsRef::as_ref), name)? && is_wanted(&key) {
            key.advance(key.len() - name.len());
            matches.push(meter.element(Reply::Bulk(key))?);
        }
    }
    matches.shrink_to(2 * matches.len());
    let cursor = next.map_or(0, |next| next.client_cursor(rules));
    Ok(Reply::Array(vec![Reply::Bulk(cursor.to_string().into()), Reply::Array(matches)]))
}

/// Returns about `count` keys starting at `from`, and the next position. Keys that share a bucket
/// are never split across calls.
fn scan_page(
    state: &dyn Access,
    from: ScanPosition,
    count: usize,
) -> (Vec<Bytes>, Option<ScanPosition>) {
    let bucket = |key: &Bytes| ScanPosition::of(key).bucket_start(state.rules());
    let mut limit = count + 1;
    loop {
        let mut keys = state.scan(from, limit);
        let next = match keys.last() {
            Some(last) if keys.len() >= limit => bucket(last),
            _ => return (keys, None),
        };
        // More keys may share the last key's bucket, so leave them all for the next call.
        match keys.iter().rposition(|key| bucket(key) != next) {
            Some(last) => {
                keys.truncate(last + 1);
                return (keys, Some(next));
            }
            None => limit *= 2,
        }
    }
}

fn parse_scan(args: &Args<'_>) -> Result<Parsed, Reply> {
    let cursor = parse_cursor(&args[1]).ok_or_else(|| error::fixed(error::INVALID_CURSOR))?;
    let from = ScanPosition::from_cursor(cursor);
    let (mut pattern, mut count, mut kind) = (None, 10, None);
    let mut rest = args[2..].iter();
    while let Some(argument) = rest.next() {
        let Some(value) = rest.next() else { return fail(error::SYNTAX) };
        if is(argument, "COUNT") {
            count = match parse_integer(value)? {
                count @ 1.. => count.unsigned_abs(),
                _ => return fail(error::SYNTAX),
            };
        } else if is(argument, "MATCH") {
            pattern = Some(value.clone());
        } else if is(argument, "TYPE") {
            kind = Some(Kind::named(value));
        } else {
            return fail(error::SYNTAX);
        }
    }
    Ok(ScanRequest { from, pattern, count, kind }.into())
}
