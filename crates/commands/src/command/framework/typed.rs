//! Type-checked access to values. A value of another type yields a WRONGTYPE error.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::collection::blob::Blob;
use kontiki_values::collection::{BYTES_MAX, STORED_BYTES_MAX, Typed};
use kontiki_values::{Kind, PatchedString, Reply, Value};

use super::error;
use crate::budget::INLINE_BYTES;
use crate::command::{Parsed, Read};
use crate::{Access, AccessMut, Lookup, Record};

/// The fewest elements whose decoding costs more than an excerpt without them.
const SKIPPED_MIN: usize = 6;

/// Returns the string at `key`, for a write command.
pub(crate) fn get_string(state: &dyn Access, key: &[u8]) -> Result<Option<Record<Bytes>>, Reply> {
    state.get(key).map(require_string).transpose()
}

/// Returns the string at `key`, for a read command. Counts a keyspace hit or miss.
pub(crate) fn look_up_string(
    state: &dyn Access,
    key: &[u8],
) -> Result<Option<Record<Bytes>>, Reply> {
    state.look_up(key).map(require_string).transpose()
}

/// Returns the string at `key` and its expiry, for a command that reads or modifies part of it. An
/// absent key reads as an empty string.
pub(crate) fn partial_string(
    state: &dyn Access,
    key: &[u8],
    lookup: Lookup,
) -> Result<(PatchedString, Option<LogTime>), Reply> {
    let Some(record) = state.get_partial(key, lookup) else { return Ok(Default::default()) };
    let string = PatchedString::of(&record.value).ok_or_else(|| error::fixed(error::WRONG_TYPE))?;
    Ok((string, record.expires))
}

/// Returns a command that replies `live` if `key` holds a string, and `absent` if it does not
/// exist.
pub(crate) fn if_string(key: Bytes, live: Reply, absent: Reply) -> Parsed {
    Parsed::Read(Read::IfKind { key, kind: Kind::String, live, absent })
}

fn require_string(record: Record) -> Result<Record<Bytes>, Reply> {
    let Record { value, expires, version } = record;
    match value {
        Value::String(value) => Ok(Record { value, expires, version }),
        _ => Err(error::fixed(error::WRONG_TYPE)),
    }
}

/// Returns the collection at `key` and its expiry, for a write command.
pub(crate) fn get_collection<C: Typed>(
    state: &dyn Access,
    key: &[u8],
) -> Result<Option<(C, Option<LogTime>)>, Reply> {
    let Some(record) = state.get(key) else { return Ok(None) };
    Ok(Some((downcast(state, &record.value)?, record.expires)))
}

/// Returns the collection at `key`, for a read command. Counts a keyspace hit or miss.
pub(crate) fn look_up<C: Typed>(state: &dyn Access, key: &[u8]) -> Result<Option<C>, Reply> {
    state.look_up(key).map(|record| downcast(state, &record.value)).transpose()
}

/// Returns the number of elements at `key`, like [`look_up`] followed by `len`.
pub(crate) fn look_up_len<C: Typed>(
    state: &dyn Access,
    key: &[u8],
    len: impl FnOnce(&C) -> usize,
) -> Result<usize, Reply> {
    let Some(Record { value, .. }) = state.look_up(key) else { return Ok(0) };
    match value.serialized::<C>() {
        Some(serialized) => Ok(serialized.len()),
        None => Ok(len(&downcast(state, &value)?)),
    }
}

/// Like [`look_up`], but the result may lack all elements other than `names`. An absent key reads
/// as empty.
pub(crate) fn look_up_named<C: Typed>(
    state: &dyn Access,
    key: &[u8],
    names: &[Bytes],
) -> Result<C, Reply> {
    state
        .look_up(key)
        .map_or_else(|| Ok(C::default()), |it| downcast_named(state, &it.value, names))
}

/// Like [`downcast`], but the result may lack all elements other than `names`.
pub(crate) fn downcast_named<C: Typed>(
    state: &dyn Access,
    value: &Value,
    names: &[Bytes],
) -> Result<C, Reply> {
    /// The most names for which comparing each with every element is faster than decoding.
    const NAMES_MAX: usize = 4;
    let serialized = value.serialized::<C>();
    let serialized = serialized.filter(|it| it.len() >= SKIPPED_MIN && names.len() <= NAMES_MAX);
    match serialized.and_then(|it| it.named(names)) {
        Some(excerpt) => downcast(state, &Value::Encoded(C::KIND, excerpt)),
        None => downcast(state, value),
    }
}

/// Like [`look_up`], for a read of the indexes that `select` derives from the number of elements.
/// Returns a collection that has those elements, and their indexes in it.
pub(crate) fn look_up_range<C: Typed>(
    state: &dyn Access,
    key: &[u8],
    select: impl Fn(usize) -> Range<usize>,
) -> Result<(C, Range<usize>), Reply> {
    let Some(Record { value, .. }) = state.look_up(key) else { return Ok(Default::default()) };
    if let Some(serialized) = value.serialized::<C>()
        && let range = select(serialized.len())
        && serialized.len() >= 2 * range.len() + SKIPPED_MIN
        && let Some(excerpt) = serialized.range(range)
    {
        let excerpt: C = downcast(state, &Value::Encoded(C::KIND, excerpt))?;
        let len = excerpt.elements();
        return Ok((excerpt, 0..len));
    }
    let collection: C = downcast(state, &value)?;
    let range = select(collection.elements());
    Ok((collection, range))
}

/// Converts an element to a bulk string reply.
#[inline]
pub(crate) fn bulk(element: &Blob) -> Reply {
    Reply::Bulk(element.into())
}

/// Downcasts a value to the collection type `C`. A corrupt value is reported to the state, and
/// reads as empty.
pub(crate) fn downcast<C: Typed>(state: &dyn Access, value: &Value) -> Result<C, Reply> {
    let decoded = value.typed::<C>().ok_or_else(|| error::fixed(error::WRONG_TYPE))?;
    Ok(decoded.unwrap_or_else(|error| {
        state.is_damaged(error);
        C::default()
    }))
}

/// Writes back a collection obtained from [`get_collection`]. Deletes the key if the collection is
/// empty, unless its type allows that.
pub(crate) fn write_back<C: Typed>(
    state: &mut dyn AccessMut,
    key: &[u8],
    value: &C,
    expires: Option<LogTime>,
) {
    if value.is_empty() && !C::MAY_BE_EMPTY && !injected(InjectedBug::EmptyStays) {
        state.delete(key);
    } else {
        state.put_value(key, Value::of(value), expires);
    }
}

/// Writes back a collection like [`write_back`], but fails if it has outgrown the size limit.
pub(crate) fn write_back_checked<C: Typed>(
    state: &mut dyn AccessMut,
    key: &[u8],
    value: &C,
    expires: Option<LogTime>,
) -> Result<(), Reply> {
    check_growth(state, value)?;
    write_back(state, key, value, expires);
    Ok(())
}

/// Stores the result of a command such as SUNIONSTORE, which replaces the key and its expiry.
pub(crate) fn store<C: Typed>(
    state: &mut dyn AccessMut,
    key: &[u8],
    value: &C,
) -> Result<(), Reply> {
    check_size(value)?;
    state.meter().copy(key, &Value::of(value))?;
    write_back(state, key, value, None);
    Ok(())
}

/// Applies `update` to the collection at `key`, or to an empty one if the key is absent. `update`
/// returns its result and whether it modified the collection.
///
/// A large collection is modified in place, since a copy would cost more than most updates.
/// `update` must therefore leave it large and nonempty, must rebuild none of its trees, and must not
/// fail after a modification. The command's reply must be short, since nothing can be rolled back.
pub(crate) fn update_in_place<C: Typed, T>(
    state: &mut dyn AccessMut,
    key: &[u8],
    update: impl FnOnce(&mut C) -> Result<(T, bool), Reply>,
) -> Result<T, Reply> {
    let record = state.borrow(key);
    update_borrowed(state, key, record, update)
}

/// Continues [`update_in_place`] with the record that the caller has borrowed.
pub(crate) fn update_borrowed<C: Typed, T>(
    state: &mut dyn AccessMut,
    key: &[u8],
    record: Option<Record>,
    update: impl FnOnce(&mut C) -> Result<(T, bool), Reply>,
) -> Result<T, Reply> {
    let (value, expires) = match record {
        Some(Record { value: Value::Collection(shared), expires, .. })
            // From half the limit, no single command is large enough to exceed it.
            if (&*shared as &dyn Any).is::<C>() && (shared.bytes() <= C::BYTES_MAX / 2 || shared.bytes() <= STORED_BYTES_MAX / 2 && state.rules().large_collections()) =>
        {
            let is_shared = Arc::strong_count(&shared) > 1;
            let mut owned = if is_shared { shared.copied() } else { shared };
            let collection = Arc::get_mut(&mut owned).and_then(|collection| (collection as &mut dyn Any).downcast_mut());
            let Some(collection) = collection else { unreachable!("the collection is unshared and has the expected type") };
            let result = update(collection);
            match &result {
                Ok((_, true)) => state.put_value(key, Value::Collection(owned), expires),
                _ => state.give_back(key, Value::Collection(owned)),
            }
            return result.map(|(output, _)| output);
        }
        Some(Record { value, expires, .. }) => {
            state.give_back(key, value.clone());
            (downcast(state, &value)?, expires)
        }
        None => (C::default(), None),
    };
    let mut value: C = value;
    let (output, has_changed) = update(&mut value)?;
    if has_changed {
        write_back_checked(state, key, &value, expires)?;
    }
    Ok(output)
}

/// Applies `update` to a collection from [`get_collection`], and writes it back. With `is_minor`, the
/// command meets the conditions of [`update_in_place`], which spares a paged collection a copy.
pub(crate) fn modify<C: Typed, T>(
    state: &mut dyn AccessMut,
    key: &[u8],
    (mut value, expires): (C, Option<LogTime>),
    is_minor: bool,
    update: impl FnOnce(&mut C) -> T,
) -> Result<T, Reply> {
    if is_minor && value.is_large() && (INLINE_BYTES + 1..BYTES_MAX / 2).contains(&value.bytes()) {
        drop(value);
        return update_in_place(state, key, |value| Ok((update(value), true)));
    }
    let output = update(&mut value);
    write_back(state, key, &value, expires);
    Ok(output)
}

/// Fails if a stored collection has outgrown its size limit.
pub(crate) fn check_growth<C: Typed>(state: &dyn Access, value: &C) -> Result<(), Reply> {
    match check_size(value) {
        Err(_) if state.rules().large_collections() => (value.bytes() <= STORED_BYTES_MAX)
            .then_some(())
            .ok_or_else(|| error::fixed(error::COLLECTION_FULL)),
        result => result,
    }
}

/// Fails if a collection is too large to be built whole.
pub(crate) fn check_size<C: Typed>(value: &C) -> Result<(), Reply> {
    if value.bytes() > C::BYTES_MAX {
        return Err(error::fixed(error::COLLECTION_TOO_LARGE));
    }
    Ok(())
}

/// Fails in a group whose replicas may be unable to decode the command. A gateway refuses such a
/// request, but cannot see the commands of a script.
pub(crate) fn require_version_7(state: &dyn Access) -> Result<(), Reply> {
    match state.rules().version() {
        version if version >= ClusterVersion::SEVENTH => Ok(()),
        version => Err(error::cluster_version(ClusterVersion::SEVENTH, version)),
    }
}
