//! Lookups and updates of hashes, which may still store expired fields.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::collection::blob::Blob;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::{Reply, hash64};

use super::sampling::{Draw, sample_metered};
use crate::command::framework::typed::{downcast, update_in_place, write_back};
use crate::{Access, AccessMut, EventClass};

/// Returns the hash at `key` for a read of only these fields. An absent key reads as empty.
pub(super) fn look_up_fields(
    state: &dyn Access,
    key: &[u8],
    fields: &[Bytes],
) -> Result<ExpiringHash, Reply> {
    match state.look_up_fields(key, fields) {
        Some(record) => downcast(state, &record.value),
        None => Ok(ExpiringHash::default()),
    }
}

/// Updates a hash like [`update_in_place`], and passes the time. Overwriting an expired field
/// counts as its expiry, followed by a creation.
pub(super) fn update_hash<T>(
    state: &mut dyn AccessMut,
    key: &[u8],
    update: impl FnOnce(&mut ExpiringHash, LogTime) -> Result<(T, bool), Reply>,
) -> Result<T, Reply> {
    let (now, mut has_reclaimed) = (state.now(), false);
    let output = update_in_place(state, key, |hash: &mut ExpiringHash| {
        let expired = hash.expired(now);
        let result = update(hash, now);
        has_reclaimed = hash.expired(now) < expired;
        result
    })?;
    if has_reclaimed {
        state.notify(EventClass::Hash, "hexpired", key);
    }
    Ok(output)
}

/// Writes back a hash and emits `event`. Deletes the key if no live field is left.
pub(super) fn write_back_hash(
    state: &mut dyn AccessMut,
    key: &[u8],
    hash: &ExpiringHash,
    expires: Option<LogTime>,
    event: &'static str,
) {
    let now = state.now();
    if hash.len(now) == 0 && hash.expired(now) > 0 {
        state.notify(EventClass::Hash, "hexpired", key);
        state.notify(EventClass::Hash, event, key);
        state.delete(key);
    } else {
        state.notify(EventClass::Hash, event, key);
        write_back(state, key, hash, expires);
    }
}

/// Charges skipping the expired fields among `examined` stored ones.
pub(super) fn charge_expired(
    state: &dyn Access,
    key: &[u8],
    hash: &ExpiringHash,
    examined: u64,
) -> Result<(), Reply> {
    match (hash.expired(state.now()) as u64).min(examined) {
        0 => Ok(()),
        skipped => state.meter().scan_elements(key, skipped as usize, 0),
    }
}

/// Returns a uniform sample of the live fields.
pub(super) fn sample_fields<'a>(
    state: &dyn Access,
    key: &[u8],
    hash: &'a ExpiringHash,
    draw: &Draw,
) -> Result<Vec<(&'a Blob, &'a Blob)>, Reply> {
    let now = state.now();
    let (live, expired) = (hash.len(now), hash.expired(now));
    let ranks = sample_metered(state.meter(), key, draw, live)?;
    if expired == 0 {
        return Ok(ranks.into_iter().filter_map(|rank| hash.at(rank, now)).collect());
    }
    // Ranks among the live fields are not indexed. Use rejection sampling while that is cheaper
    // than listing those fields.
    let stored = live + expired;
    if ranks.len() < live / 4 {
        state.meter().scan_elements(key, ranks.len() * (stored / live), 0)?;
        let (may_repeat, mut seen) = (draw.count.is_some_and(i64::is_negative), BTreeSet::new());
        let sample: Vec<_> = (0..stored as u64)
            .map(|attempt| (hash64(draw.seed, &attempt.to_be_bytes()) % stored as u64) as usize)
            .filter_map(|index| hash.at(index, now).filter(|_| may_repeat || seen.insert(index)))
            .take(ranks.len())
            .collect();
        if sample.len() == ranks.len() {
            return Ok(sample);
        }
    }
    state.meter().scan_elements(key, stored, 0)?;
    let fields: Vec<_> = hash.iter(now).collect();
    Ok(ranks.into_iter().filter_map(|rank| fields.get(rank).copied()).collect())
}
