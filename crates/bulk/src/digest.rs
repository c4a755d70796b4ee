//! Digests of values, independent of their encoding.
//!
//! They omit the state that Redis does not replicate exactly: the cached count of a HyperLogLog,
//! and in a consumer group the read counter, delivery times and counts, and idle consumers.

use std::hash::{DefaultHasher, Hasher};

use anyhow::{Context, Result};
use kontiki_types::LogTime;
use kontiki_values::collection::Typed;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::collection::list::List;
use kontiki_values::collection::set::Set;
use kontiki_values::collection::sorted_set::SortedSet;
use kontiki_values::collection::stream::{Id, Stream};
use kontiki_values::hyperloglog::HyperLogLog;
use kontiki_values::{Kind, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Digest {
    pub(crate) value: u64,
    /// The hash of the deadlines of the key and its fields.
    pub(crate) deadlines: u64,
    /// The earliest of those deadlines, or `u64::MAX`.
    pub(crate) first_expiry: u64,
}

impl Digest {
    pub(crate) fn of(value: &Value, expires_at: Option<u64>) -> Result<Self> {
        let (mut deadlines, mut first_expiry) = (hash(expires_at), expires_at.unwrap_or(u64::MAX));
        let content = match value.kind() {
            Kind::String => {
                let bytes = value.to_bytes();
                match HyperLogLog::read(&bytes) {
                    Ok(sketch) => hash(("registers", sketch.values())),
                    Err(_) => hash(bytes),
                }
            }
            Kind::List => unordered(typed::<List>(value)?.iter().map(|it| &it[..]).enumerate()),
            Kind::Set => unordered(typed::<Set>(value)?.iter().map(|it| hash(&it[..]))),
            Kind::Hash => {
                let fields = typed::<ExpiringHash>(value)?;
                let all = || fields.iter(LogTime(0));
                for (field, LogTime(at)) in
                    all().filter_map(|(it, _)| Some((it, fields.deadline(it)?)))
                {
                    deadlines = deadlines.wrapping_add(hash((&field[..], at)));
                    first_expiry = first_expiry.min(at);
                }
                unordered(all().map(|(field, value)| (&field[..], &value[..])))
            }
            Kind::SortedSet => {
                let set = typed::<SortedSet>(value)?;
                // Adding zero normalizes -0, which only some of Redis's encodings preserve.
                let members = set.range(0..set.len());
                unordered(members.map(|it| hash((&it.name[..], (it.score + 0.0).to_bits()))))
            }
            Kind::Stream => hash_stream(&typed(value)?),
        };
        Ok(Self { value: hash((value.kind() as u8, content)), deadlines, first_expiry })
    }

    /// Like [`Digest::of`], but also covers the state that replication does not preserve.
    pub(crate) fn exact(value: &Value, expires_at: Option<u64>) -> Result<Self> {
        match value.kind() {
            kind @ (Kind::String | Kind::Stream) => Ok(Self {
                deadlines: hash((kind as u8, expires_at)),
                ..Self::opaque(&value.to_bytes())
            }),
            _ => Self::of(value, expires_at),
        }
    }

    /// Returns the digest of bytes that are not a value.
    pub(crate) fn opaque(bytes: &[u8]) -> Self {
        Self { value: hash(bytes), deadlines: 0, first_expiry: u64::MAX }
    }
}

fn hash_stream(stream: &Stream) -> u64 {
    let id = |id: Id| (id.ms(), id.seq());
    let entries = stream.range(Id::ZERO, Id::MAX);
    let entries = entries.map(|it| (id(it.id), unordered(it.fields_and_values().enumerate())));
    let groups = stream.groups().iter().map(|group| {
        let pending = group.pending().iter().map(|it| (id(it.id), &it.consumer[..]));
        (&group.name[..], id(group.last), unordered(pending))
    });
    hash((unordered(entries), id(stream.last), stream.added, unordered(groups)))
}

fn typed<C: Typed>(value: &Value) -> Result<C> {
    Ok(value.typed().context("unexpected value type")??)
}

fn hash(item: impl std::hash::Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    item.hash(&mut hasher);
    hasher.finish()
}

/// Hashes distinct items, regardless of their order.
fn unordered(items: impl Iterator<Item = impl std::hash::Hash>) -> u64 {
    items.map(hash).fold(0, u64::wrapping_add)
}
