//! HyperLogLog commands, for cardinality estimation.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::hyperloglog::{HllError, HyperLogLog, estimate};

use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::{get_string, look_up_string};
use crate::command::{Parsed, Read};
use crate::{Access, AccessMut, EventClass, Record};

pub(crate) const COMMANDS: &[&Entry] = &[&PFADD, &PFCOUNT, &PFDEBUG, &PFMERGE, &PFSELFTEST];

const PFADD: Entry = Entry::new("pfadd", -2, Group::HyperLogLog, "2.8.9")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::HyperLogLog])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key [element...]")
    .parses_to::<PfAdd>(|args| Ok(PfAdd { key: args.at(1), elements: args.from(2) }.into()))
    .doc("O(1) for each element", "Adds elements to a HyperLogLog.");

command! {
    /// PFADD.
    write 171: PfAdd [key] { key: Bytes, elements: Vec<Bytes> }
}

/// Decodes the HyperLogLog in a string value.
fn decode(record: &Record<Bytes>) -> Result<HyperLogLog<'_>, Reply> {
    HyperLogLog::read(&record.value).map_err(|error| {
        error::fixed(match error {
            HllError::WrongType => error::NO_HYPERLOGLOG,
            HllError::Corrupt => error::CORRUPT_HYPERLOGLOG,
        })
    })
}

impl WriteCommand for PfAdd {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let record = get_string(state, &self.key)?;
        let mut sketch = record.as_ref().map(decode).transpose()?.unwrap_or_default();
        let mut has_changed = record.is_none();
        for element in &self.elements {
            has_changed |= sketch.add(element);
        }
        if has_changed {
            sketch.invalidate_cache();
            state.put(&self.key, sketch.into_bytes(), record.as_ref().and_then(|it| it.expires));
            state.notify(EventClass::String, "pfadd", &self.key);
        }
        Ok(Reply::Integer(i64::from(has_changed)))
    }
}

const PFCOUNT: Entry = Entry::new("pfcount", -2, Group::HyperLogLog, "2.8.9")
    .flags(&[Flag::Readonly])
    .categories(&[Category::HyperLogLog])
    .keys(&[KeySpec::new("RW access", 1, -1, 1)])
    .syntax("key...")
    .parses_to::<PfCount>(|args| Ok(PfCount { keys: args.from(1) }.into()))
    .doc(
        "O(1) for each key",
        "Estimates the cardinality of a HyperLogLog, or of the union of several.",
    )
    .differs("The estimate is not cached in the value.");

command! {
    /// PFCOUNT.
    read 171: PfCount [keys] { keys: Vec<Bytes> }
}

impl ReadCommand for PfCount {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        state.meter().work(self.keys.len() as u64 * MERGE_STEPS)?;
        if let [key] = &self.keys[..] {
            let Some(record) = look_up_string(state, key)? else { return Ok(count_reply(0)) };
            let count = || decode(&record).map(|sketch| sketch.count());
            return state
                .cardinality(key, &|| count().ok())
                .map_or_else(count, Ok)
                .map(count_reply);
        }
        let mut values = Vec::new();
        for key in distinct(&self.keys) {
            if let Some(record) = look_up_string(state, key)? {
                decode(&record)?.merge_into(&mut values);
            }
        }
        Ok(count_reply(estimate(&values)))
    }
}

/// Budget steps for one pass over the registers of a HyperLogLog.
const MERGE_STEPS: u64 = 1 << 14;

/// Returns the keys without duplicates, in order. Merging is idempotent, so repeats can be skipped.
fn distinct(keys: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let mut seen = BTreeSet::new();
    keys.iter().filter(move |key| seen.insert(*key))
}

fn count_reply(count: u64) -> Reply {
    Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
}

const PFMERGE: Entry = Entry::new("pfmerge", -2, Group::HyperLogLog, "2.8.9")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::HyperLogLog])
    .keys(&[KeySpec::new("RW access insert", 1, 0, 1), KeySpec::new("RO access", 2, -1, 1)])
    .syntax("destkey [sourcekey...]")
    .parses_to::<PfMerge>(|args| Ok(PfMerge { to: args.at(1), keys: args.from(2) }.into()))
    .doc("O(1) for each key", "Merges HyperLogLogs into a destination key.");

command! {
    /// PFMERGE.
    write 172 long: PfMerge [to, keys] { to: Bytes, keys: Vec<Bytes> }
}

impl WriteCommand for PfMerge {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.meter().work((1 + self.keys.len() as u64) * MERGE_STEPS)?;
        let record = get_string(state, &self.to)?;
        let mut sketch = record.as_ref().map(decode).transpose()?.unwrap_or_default();
        let (mut values, mut is_dense) = (sketch.values(), !sketch.is_sparse());
        for key in distinct(&self.keys) {
            if let Some(record) = get_string(state, key)? {
                let other = decode(&record)?;
                is_dense |= !other.is_sparse();
                other.merge_into(&mut values);
            }
        }
        if is_dense {
            sketch.make_dense();
        }
        sketch.merge(&values);
        state.put(&self.to, sketch.into_bytes(), record.as_ref().and_then(|it| it.expires));
        state.notify(EventClass::String, "pfadd", &self.to);
        Ok(Reply::Ok)
    }
}

const PFDEBUG: Entry = Entry::new("pfdebug", 3, Group::HyperLogLog, "2.8.9")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Admin])
    .categories(&[Category::HyperLogLog])
    .keys(&[KeySpec::new("RW access", 2, 0, 1)])
    .syntax("subcommand key")
    .parses_to::<PfDebug>(parse_debug)
    .also::<PfToDense>()
    .doc("O(1)", "Inspects a HyperLogLog's registers: GETREG, DECODE, ENCODING, TODENSE.");

command! {
    /// PFDEBUG DECODE, ENCODING.
    read 172: PfDebug [key] { key: Bytes, question: PfQuestion }
}

/// A read-only PFDEBUG subcommand.
#[derive(Clone, Debug, PartialEq)]
pub enum PfQuestion {
    /// DECODE: the register runs of the sparse encoding.
    Runs,
    /// ENCODING: whether the encoding is sparse or dense.
    Form,
    /// An unknown subcommand. Redis checks the key before it reports the error.
    Unknown {
        /// The error.
        refusal: Reply,
    },
}

tagged!(PfQuestion, "PFDEBUG subcommand", {
    0 => Runs {}
    1 => Form {}
    2 => Unknown { refusal }
});

command! {
    /// PFDEBUG TODENSE and GETREG, which both convert to the dense encoding.
    write 173: PfToDense [key] {
        key: Bytes,
        /// GETREG: whether to reply with the register values.
        shows_registers: bool,
    }
}

fn parse_debug(args: &Args<'_>) -> Result<Parsed, Reply> {
    let key = args.at(2);
    let question = match &args[1] {
        word if is(word, "TODENSE") => {
            return Ok(PfToDense { key, shows_registers: false }.into());
        }
        word if is(word, "GETREG") => return Ok(PfToDense { key, shows_registers: true }.into()),
        word if is(word, "DECODE") => PfQuestion::Runs,
        word if is(word, "ENCODING") => PfQuestion::Form,
        word => {
            let word = error::truncate(word, usize::MAX);
            PfQuestion::Unknown {
                refusal: error::concat(&[b"ERR Unknown PFDEBUG subcommand '", word, b"'"]),
            }
        }
    };
    Ok(PfDebug { key, question }.into())
}

/// Returns the string that PFDEBUG inspects. The key must exist.
fn load_for_debug(state: &dyn Access, key: &[u8]) -> Result<Record<Bytes>, Reply> {
    get_string(state, key)?.ok_or_else(|| error::fixed(error::NO_SPECIFIED_KEY))
}

impl ReadCommand for PfDebug {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let record = load_for_debug(state, &self.key)?;
        let sketch = decode(&record)?;
        Ok(match &self.question {
            PfQuestion::Runs => {
                let runs = sketch.runs().ok_or_else(|| error::fixed(error::NOT_SPARSE))?;
                let runs = runs.map(|(value, count)| match value {
                    0 if count > 64 => format!("Z:{count}"),
                    0 => format!("z:{count}"),
                    _ => format!("v:{value},{count}"),
                });
                Reply::Bulk(runs.collect::<Vec<_>>().join(" ").into())
            }
            PfQuestion::Form if sketch.is_sparse() => Reply::Status(Bytes::from_static(b"sparse")),
            PfQuestion::Form => Reply::Status(Bytes::from_static(b"dense")),
            PfQuestion::Unknown { refusal } => return Err(refusal.clone()),
        })
    }
}

impl WriteCommand for PfToDense {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let record = load_for_debug(state, &self.key)?;
        let mut sketch = decode(&record)?;
        let is_sparse = sketch.is_sparse();
        if is_sparse {
            sketch.make_dense();
            state.put(&self.key, sketch.clone().into_bytes(), record.expires);
        }
        let register = |value: u8| Reply::Integer(value.into());
        Ok(match self.shows_registers {
            true => Reply::Array(sketch.values().into_iter().map(register).collect()),
            false => Reply::Integer(i64::from(is_sparse)),
        })
    }
}

const PFSELFTEST: Entry = Entry::new("pfselftest", 1, Group::HyperLogLog, "2.8.9")
    .flags(&[Flag::Admin])
    .categories(&[Category::HyperLogLog])
    .parser(|_| {
        // Cache the result, which never changes: parsing runs on a thread that serves other
        // clients.
        static PASSED: LazyLock<bool> = LazyLock::new(self_test);
        if *PASSED { Ok(Parsed::Read(Read::Answer(Reply::Ok))) } else { fail(error::SELF_TEST) }
    })
    .doc("O(1)", "Tests the accuracy of HyperLogLog estimates.");

/// Returns whether the sparse and dense encodings agree, and estimate a few thousand elements
/// accurately enough.
fn self_test() -> bool {
    let (mut sparse, mut dense) = (HyperLogLog::default(), HyperLogLog::default());
    dense.make_dense();
    (1..=4096_u64).all(|number| {
        sparse.add(&number.to_le_bytes());
        dense.add(&number.to_le_bytes());
        !number.is_power_of_two()
            || sparse.count() == dense.count() && dense.count().abs_diff(number) <= 1 + number / 20
    })
}
