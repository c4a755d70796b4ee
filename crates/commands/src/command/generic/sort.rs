//! SORT and SORT_RO, for lists, sets and sorted sets, including BY and GET lookups of other keys.

use std::cmp::Ordering;
use std::ffi::CStr;

use bytes::Bytes;
use kontiki_types::codec::fields;
use kontiki_types::{Slot, hash_tag, is_reserved, key_in, split_key};
use kontiki_values::collection::blob::Blob;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::collection::list::{End, List};
use kontiki_values::collection::set::Set;
use kontiki_values::collection::sorted_set::SortedSet;
use kontiki_values::collection::{BYTES_MAX, Collection as _};
use kontiki_values::{Kind, Reply, Value};

use crate::budget::{ELEMENT_BYTES, ELEMENT_STEPS, STORE_PASSES};
use crate::command::Parsed;
use crate::command::framework::args::{Args, fail, is, parse_integer};
use crate::command::framework::declare::{Cost, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{downcast, store};
use crate::command::numeric::text;
use crate::{Access, AccessMut, EventClass};

pub(crate) const COMMANDS: &[&Entry] = &[&SORT, &SORT_RO];

const CATEGORIES: &[Category] =
    &[Category::Set, Category::SortedSet, Category::List, Category::Dangerous];

/// The key specification for BY and GET, whose key names depend on the elements.
const BY_AND_GET: KeySpec =
    KeySpec { flags: "RO access", begin: Begin::Unknown, find: Find::Unknown };

const SORT: Entry = Entry::new("sort", -2, Group::Generic, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(CATEGORIES)
    .keys(&[
        KeySpec::new("RO access", 1, 0, 1),
        BY_AND_GET,
        KeySpec {
            flags: "OW update",
            begin: Begin::Unknown,
            find: Find::Option {
                word: "STORE",
                from: 2,
                others: &[("BY", 1), ("GET", 1), ("LIMIT", 2)],
            },
        },
    ])
    .syntax(
        "key [BY pattern] [offset_count:LIMIT offset# count#] [GET pattern]... [order:ASC|DESC] [ALPHA] \
         [STORE destination]",
    )
    .parses_to::<Sort>(|args| parse_sort(args, true))
    .also::<SortStore>()
    .doc(
        "O(N+M*log(M)) for N elements, of which M are answered",
        "Sorts a list, set or sorted set, and returns the result or stores it as a list.",
    )
    .differs(OTHER_SLOTS);

const SORT_RO: Entry = Entry::new("sort_ro", -2, Group::Generic, "7.0.0")
    .flags(&[Flag::Readonly, Flag::MovableKeys])
    .categories(CATEGORIES)
    .keys(&[KeySpec::new("RO access", 1, 0, 1), BY_AND_GET])
    .syntax(
        "key [BY pattern] [offset_count:LIMIT offset# count#] [GET pattern]... [order:ASC|DESC] [ALPHA]",
    )
    .parses_to::<Sort>(|args| parse_sort(args, false))
    .doc("O(N+M*log(M)) for N elements, of which M are answered", "Read-only variant of SORT.")
    .differs(OTHER_SLOTS);

const OTHER_SLOTS: &str =
    "In a sharded cluster, patterns are cheaper if they use the key's hash tag: `BY {tag}:*`.";

command! {
    /// SORT without STORE, SORT_RO.
    read 170: Sort [key] { key: Bytes, how: Sorting }
}

command! {
    /// SORT with STORE.
    write 170 long: SortStore [key, to] { key: Bytes, to: Bytes, how: Sorting }
}

/// The options of SORT.
#[derive(Clone, Debug, PartialEq)]
pub struct Sorting {
    /// BY: the pattern of the external sort keys.
    pub by: Option<Bytes>,
    /// GET: the patterns to return in place of each element.
    pub gets: Vec<Bytes>,
    /// The number of elements to skip.
    pub offset: i64,
    /// The maximum number of elements; negative for all.
    pub count: i64,
    /// DESC: whether to sort in descending order.
    pub is_descending: bool,
    /// ALPHA: whether to sort lexicographically rather than numerically.
    pub is_alphabetic: bool,
}

fields!(Sorting { by, gets, offset, count, is_descending, is_alphabetic });

fn parse_sort(args: &Args<'_>, may_store: bool) -> Result<Parsed, Reply> {
    let mut how = Sorting {
        by: None,
        gets: Vec::new(),
        offset: 0,
        count: -1,
        is_descending: false,
        is_alphabetic: false,
    };
    let mut to = None;
    let mut rest = &args[2..];
    while let Some((option, tail)) = rest.split_first() {
        rest = tail;
        match tail {
            _ if is(option, "ASC") => how.is_descending = false,
            _ if is(option, "DESC") => how.is_descending = true,
            _ if is(option, "ALPHA") => how.is_alphabetic = true,
            [offset, count, tail @ ..] if is(option, "LIMIT") => {
                (how.offset, how.count) = (parse_integer(offset)?, parse_integer(count)?);
                rest = tail;
            }
            [key, tail @ ..] if may_store && is(option, "STORE") => {
                to = Some(key.clone());
                rest = tail;
            }
            [pattern, tail @ ..] if is(option, "BY") => {
                how.by = Some(pattern.clone());
                rest = tail;
            }
            [pattern, tail @ ..] if is(option, "GET") => {
                how.gets.push(pattern.clone());
                rest = tail;
            }
            _ => return fail(error::SYNTAX),
        }
    }
    Ok(match to {
        Some(to) => SortStore { key: args.at(1), to, how }.into(),
        None => Sort { key: args.at(1), how }.into(),
    })
}

impl ReadCommand for Sort {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let values = self.how.output_values(state, &self.key, false)?;
        state
            .meter()
            .collect(values.map(|value| value.map_or(Reply::Nil, Reply::Bulk)))
            .map(Reply::Array)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        // Patterns read other keys, so the command cannot be offloaded with only its own value.
        let reads_only_key = self.how.by.is_none() && self.how.gets.is_empty();
        if reads_only_key { LARGE } else { usize::MAX }
    }
}

impl WriteCommand for SortStore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let mut list = List::default();
        for value in self.how.output_values(state, &self.key, true)? {
            let value = value.unwrap_or_default();
            state.meter().work(value.len() as u64 / 4)?;
            list.push(End::Right, &value);
            if list.bytes() > BYTES_MAX {
                return Err(error::fixed(error::COLLECTION_TOO_LARGE));
            }
        }
        store(state, &self.to, &list)?;
        if list.len() > 0 {
            state.notify(EventClass::List, "sortstore", &self.to);
        }
        Ok(length(list.len()))
    }

    fn reads(&self, key: &Bytes) -> bool {
        *key == self.key
    }
}

/// Returns whether a pattern may expand to keys outside the slot of `key`.
fn may_leave_slot(pattern: &[u8], key: &[u8]) -> bool {
    let star = pattern.iter().position(|byte| *byte == b'*');
    star.is_some_and(|star| {
        let prefix = &pattern[..star];
        hash_tag(prefix).len() == prefix.len() || Slot::of(prefix) != Slot::of(key)
    })
}

/// An element with its sort key.
struct SortItem {
    element: Bytes,
    number: f64,
    text: Option<Bytes>,
}

impl Sorting {
    /// Returns whether the sort reads keys whose names depend on the elements.
    pub fn has_patterns(&self) -> bool {
        self.by.iter().chain(&self.gets).any(|pattern| pattern.contains(&b'*'))
    }

    /// Returns the values to reply with or store.
    fn output_values<'a>(
        &'a self,
        state: &'a dyn Access,
        key: &'a [u8],
        is_stored: bool,
    ) -> Result<impl Iterator<Item = Option<Bytes>> + 'a, Reply> {
        self.reject_other_slots(state, key)?;
        let elements = self.sorted_elements(state, key, is_stored)?;
        // Each pattern costs a lookup per element. The first few are covered by the free scans.
        let lookup = |pattern: &Bytes| ELEMENT_STEPS + pattern.len().min(SHORT_NAME_BYTES) as u64;
        let patterns = self.gets.iter().map(lookup);
        let steps = patterns.map(|steps| steps.saturating_mul(elements.len() as u64));
        steps.into_iter().try_for_each(|steps| state.meter().scan(key, steps))?;
        expect_pattern_keys(state, key, &self.gets, &elements);
        let project = move |element: &Bytes, nth: usize| match self.gets.get(nth) {
            Some(pattern) => resolve_pattern(state, key, pattern, element, is_stored),
            None => Some(element.clone()),
        };
        let per_element = self.gets.len().max(1);
        Ok(elements
            .into_iter()
            .flat_map(move |element| (0..per_element).map(move |nth| project(&element, nth))))
    }

    /// Rejects patterns that may reach other groups' keys, which this group cannot read. The
    /// outcome must not depend on the elements.
    fn reject_other_slots(&self, state: &dyn Access, key: &[u8]) -> Result<(), Reply> {
        let by = self.by.iter().find(|pattern| may_leave_slot(pattern, key));
        let get = self.gets.iter().find(|pattern| may_leave_slot(pattern, key));
        if by.or(get).is_none() || state.finds_all() {
            return Ok(());
        }
        Err(error::fixed(if by.is_some() { error::SORT_BY } else { error::SORT_GET }))
    }

    /// Returns the sorted elements, after applying LIMIT.
    fn sorted_elements(
        &self,
        state: &dyn Access,
        key: &[u8],
        is_stored: bool,
    ) -> Result<Vec<Bytes>, Reply> {
        let (kind, mut elements) = load_elements(state, key)?;
        let has_star = |pattern: &&Bytes| pattern.contains(&b'*');
        // A BY pattern without `*` skips sorting. A set has no inherent order, so it is sorted
        // anyway.
        let skips_sort = self.by.as_ref().is_some_and(|by| !has_star(&by));
        let (by, is_alphabetic) = match &self.by {
            Some(_) if skips_sort => (None, true),
            by => (by.as_ref(), self.is_alphabetic),
        };
        if !skips_sort || kind == Kind::Set {
            expect_pattern_keys(state, key, by.map_or(&[], std::slice::from_ref), &elements);
            let items = elements.into_iter().map(|element| {
                let value = match by {
                    Some(by) => resolve_pattern(state, key, by, &element, is_stored),
                    None => Some(element.clone()),
                };
                if by.is_some() {
                    state.meter().hold(value.as_ref().map_or(0, Bytes::len) as u64)?;
                }
                let number = match &value {
                    Some(value) if !is_alphabetic => parse_sort_key(value)?,
                    _ => 0.0,
                };
                let text = value.map(|text| if is_stored { text } else { truncate_at_nul(&text) });
                Ok(SortItem { element, number, text })
            });
            let mut items = items.collect::<Result<Vec<_>, Reply>>()?;
            items.sort_by(|left, right| {
                let order = if is_alphabetic {
                    left.text.cmp(&right.text)
                } else {
                    let by_number = left.number.partial_cmp(&right.number);
                    by_number
                        .unwrap_or(Ordering::Equal)
                        .then_with(|| left.element.cmp(&right.element))
                };
                if self.is_descending { order.reverse() } else { order }
            });
            elements = items.into_iter().map(|left| left.element).collect();
        } else if self.is_descending {
            elements.reverse();
        }
        let bounded = |number: i64| usize::try_from(number).unwrap_or(0).min(elements.len());
        let start = bounded(self.offset);
        let count = if self.count < 0 { elements.len() } else { bounded(self.count) };
        let end = (start + count).min(elements.len());
        Ok(elements.drain(start..end).collect())
    }
}

/// Returns the elements of a list, set or sorted set.
fn load_elements(state: &dyn Access, key: &[u8]) -> Result<(Kind, Vec<Bytes>), Reply> {
    let Some(record) = state.look_up(key) else { return Ok((Kind::List, Vec::new())) };
    let kind = record.value.kind();
    let charge = |len: usize, bytes: usize| {
        state.meter().hold(len as u64 * ELEMENT_BYTES)?;
        state.meter().scan_elements(key, STORE_PASSES * len, bytes)
    };
    let elements = match kind {
        Kind::List => {
            let list = downcast::<List>(state, &record.value)?;
            // Unlike sets, lists have no size limit.
            state.meter().hold(list.bytes() as u64)?;
            charge(list.len(), list.bytes())?;
            list.cloned().map(Blob::into_bytes).collect()
        }
        Kind::Set => {
            let set = downcast::<Set>(state, &record.value)?;
            charge(set.len(), set.bytes())?;
            set.iter().collect()
        }
        _ => {
            let set = downcast::<SortedSet>(state, &record.value)?;
            charge(set.len(), set.bytes())?;
            set.cloned(0..set.len()).map(|member| member.name.into_bytes()).collect()
        }
    };
    Ok((kind, elements))
}

/// The length of a key name that the charge for a lookup covers.
const SHORT_NAME_BYTES: usize = 256;

/// Steps to build and hash each further byte of a key name.
const STEPS_PER_NAME_BYTE: u64 = 4;

/// Returns the key name that a pattern forms with an element, and its hash field, if any.
fn substitute<'a>(pattern: &'a [u8], element: &[u8]) -> Option<(Vec<u8>, Option<&'a [u8]>)> {
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let (prefix, suffix) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = suffix.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < suffix.len());
    let (suffix, field) = match arrow {
        Some(at) => (&suffix[..at], Some(&suffix[at + 2..])),
        None => (suffix, None),
    };
    Some(([prefix, element, suffix].concat(), field))
}

/// Announces the keys that patterns form with the elements. Long names are left out, since they are
/// not paid for yet.
fn expect_pattern_keys(state: &dyn Access, key: &[u8], patterns: &[Bytes], elements: &[Bytes]) {
    let pairs = elements.iter().flat_map(|element| patterns.iter().map(move |it| (it, element)));
    let mut keys = pairs
        .filter(|(pattern, element)| pattern.len() + element.len() <= SHORT_NAME_BYTES)
        .filter_map(|(pattern, element)| Some(substitute(pattern, element)?.0))
        .filter(|name| !is_reserved(name))
        .map(|name| Bytes::from(key_in(split_key(key).0, &name)));
    state.expect_keys(&mut keys);
}

/// Resolves a pattern for one element: `#` is the element itself, `w_*` the string at the key
/// formed by substituting the element, and `w_*->field` a field of the hash at that key.
fn resolve_pattern(
    state: &dyn Access,
    key: &[u8],
    pattern: &[u8],
    element: &Bytes,
    is_stored: bool,
) -> Option<Bytes> {
    if pattern == b"#" {
        return Some(element.clone());
    }
    let excess = (pattern.len() + element.len()).saturating_sub(SHORT_NAME_BYTES);
    state.meter().work(excess as u64 * STEPS_PER_NAME_BYTE).ok()?;
    let (name, field) = substitute(pattern, element)?;
    // Earlier cluster versions resolved reserved names, and their logs must replay with the same
    // effects.
    if is_reserved(&name) && (!is_stored || state.rules().reserved_names_skipped()) {
        return None;
    }
    let value = state.look_up(&key_in(split_key(key).0, &name))?.value;
    match (value, field) {
        (Value::String(value), None) => Some(value),
        (value, Some(field)) if value.kind() == Kind::Hash => {
            downcast::<ExpiringHash>(state, &value).ok()?.get(field, state.now()).map(Bytes::from)
        }
        _ => None,
    }
}

/// Truncates `text` at its first NUL byte, like a C string.
fn truncate_at_nul(text: &Bytes) -> Bytes {
    let end = CStr::from_bytes_until_nul(text).map_or(text.len(), CStr::count_bytes);
    text.slice(..end)
}

/// Parses a sort key like C's `strtod`. Leading whitespace is allowed, and an empty string is 0.
fn parse_sort_key(text: &Bytes) -> Result<f64, Reply> {
    let text = truncate_at_nul(text);
    let space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let start = text.iter().position(|byte| !space(byte)).unwrap_or(0);
    if text.is_empty() {
        return Ok(0.0);
    }
    text::parse_f64(&text[start..]).ok_or_else(|| error::fixed(error::SORT_NUMBER))
}
