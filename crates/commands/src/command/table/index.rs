//! Allocation-free command lookup by name, in an open-addressing hash table built at compile time.

use bytes::Bytes;

use super::Entry;
use crate::command::TABLES;

/// The number of buckets: a power of two, well above the number of commands.
const BUCKETS: usize = 512;

/// A command with its [`short_name`].
type Bucket = Option<(CommandId, &'static Entry, Option<u64>)>;

static INDEX: [Bucket; BUCKETS] = build(TABLES);

/// All entries by id. Each command is followed by its subcommands.
static ENTRIES_BY_ID: [Option<&Entry>; CommandId::END] = build_entries_by_id();

/// A dense index of a command or subcommand, for per-command arrays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId(u16);

impl CommandId {
    /// An exclusive upper bound on [`CommandId::place`].
    pub const END: usize = 512;

    /// Returns the id of a request's command or subcommand. An unknown subcommand yields its
    /// container's id.
    #[inline]
    pub fn of(args: &[Bytes]) -> Option<Self> {
        let (id, entry) = find(args.first()?)?;
        let sub = args.get(1).filter(|_| !entry.subcommands.is_empty());
        Some(sub.and_then(|name| id.subcommand(entry, name)).unwrap_or(id))
    }

    /// Returns all ids with their entries, in table order.
    pub fn all() -> impl Iterator<Item = (Self, &'static Entry)> {
        (0..).map(Self).zip(ENTRIES_BY_ID.iter().map_while(|entry| *entry))
    }

    /// Returns the table entry.
    #[inline]
    pub fn entry(self) -> &'static Entry {
        // Ids are only created for existing entries.
        ENTRIES_BY_ID[self.place()].unwrap_or(TABLES[0][0])
    }

    /// Returns the index in the table.
    pub fn place(self) -> usize {
        usize::from(self.0)
    }

    fn subcommand(self, entry: &'static Entry, name: &[u8]) -> Option<Self> {
        let index = entry.subcommand_index(name)?;
        Some(Self(self.0 + 1 + index as u16))
    }
}

pub(super) fn lookup(name: &[u8]) -> Option<&'static Entry> {
    find(name).map(|(_, entry)| entry)
}

#[inline]
fn find(name: &[u8]) -> Option<(CommandId, &'static Entry)> {
    let packed = pack(name);
    let mut bucket = hash(packed);
    // Linear probing terminates, because the table has empty buckets.
    while let Some((id, entry, short_name)) = INDEX[bucket] {
        if short_name.map_or_else(|| has_name(entry, name), |short_name| short_name == packed) {
            return Some((id, entry));
        }
        bucket = (bucket + 1) % BUCKETS;
    }
    None
}

#[inline(never)]
fn has_name(entry: &Entry, name: &[u8]) -> bool {
    entry.name.as_bytes().eq_ignore_ascii_case(name)
}

/// Packs the first eight bytes of a name into a word, with the case bit set in each.
#[inline]
const fn pack(name: &[u8]) -> u64 {
    const CASE_BIT: u8 = 0x20;
    let (mut packed, mut at) = (0, 0);
    while at < name.len() && at < size_of::<u64>() {
        packed = packed << 8 | (name[at] | CASE_BIT) as u64;
        at += 1;
    }
    packed
}

/// Returns the packed name if no other name packs to it: it has only letters, and fewer than eight.
const fn short_name(name: &[u8]) -> Option<u64> {
    let mut letters = 0;
    while letters < name.len() && name[letters].is_ascii_lowercase() {
        letters += 1;
    }
    if letters == name.len() && letters < size_of::<u64>() { Some(pack(name)) } else { None }
}

/// Returns the bucket of a packed name, by Fibonacci hashing.
#[inline]
const fn hash(packed: u64) -> usize {
    (packed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - BUCKETS.ilog2())) as usize
}

/// Builds the hash table. Fails to compile if two commands share a name.
pub(super) const fn build(tables: &[&[&'static Entry]]) -> [Bucket; BUCKETS] {
    let mut index: [Bucket; BUCKETS] = [None; BUCKETS];
    let (mut table, mut id) = (0, 0);
    while table < tables.len() {
        let mut at = 0;
        while at < tables[table].len() {
            let entry = tables[table][at];
            let mut bucket = hash(pack(entry.name.as_bytes()));
            while let Some((_, other, _)) = index[bucket] {
                assert!(!str_eq(other.name, entry.name), "a command is declared twice");
                bucket = (bucket + 1) % BUCKETS;
            }
            index[bucket] = Some((CommandId(id), entry, short_name(entry.name.as_bytes())));
            id += 1 + entry.subcommands.len() as u16;
            at += 1;
        }
        table += 1;
    }
    index
}

const fn build_entries_by_id() -> [Option<&'static Entry>; CommandId::END] {
    let mut entries: [Option<&'static Entry>; CommandId::END] = [None; CommandId::END];
    let (mut table, mut id) = (0, 0);
    while table < TABLES.len() {
        let mut at = 0;
        while at < TABLES[table].len() {
            let entry = TABLES[table][at];
            entries[id] = Some(entry);
            id += 1;
            let mut sub = 0;
            while sub < entry.subcommands.len() {
                entries[id] = Some(&entry.subcommands[sub]);
                id += 1;
                sub += 1;
            }
            at += 1;
        }
        table += 1;
    }
    entries
}

/// Compares two strings in a `const` context.
pub(super) const fn str_eq(left: &str, right: &str) -> bool {
    let (left, right) = (left.as_bytes(), right.as_bytes());
    let mut at = 0;
    while at < left.len() && at < right.len() && left[at] == right[at] {
        at += 1;
    }
    at == left.len() && at == right.len()
}
