//! Allocation-free command lookup by name, in an open-addressing hash table built at compile time.

use bytes::Bytes;

use super::Entry;
use crate::command::TABLES;

/// The number of buckets: a power of two, well above the number of commands.
const BUCKETS: usize = 512;

static INDEX: [Option<(CommandId, &Entry)>; BUCKETS] = build(TABLES);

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

fn find(name: &[u8]) -> Option<(CommandId, &'static Entry)> {
    let mut bucket = hash(name);
    // Linear probing terminates, because the table has empty buckets.
    while let Some((id, entry)) = INDEX[bucket] {
        let is_same = |(ours, theirs): (u8, &u8)| ours == theirs.to_ascii_lowercase();
        if entry.name.len() == name.len() && entry.name.bytes().zip(name).all(is_same) {
            return Some((id, entry));
        }
        bucket = (bucket + 1) % BUCKETS;
    }
    None
}

/// Hashes the lower-cased name with FNV-1a. Only a bounded prefix is hashed, so that a client
/// cannot make a lookup slow.
const fn hash(name: &[u8]) -> usize {
    const CASE_BIT: u8 = 0x20;
    const LENGTH_MAX: usize = 16;
    let mut hash: u32 = 0x811c_9dc5;
    let mut at = 0;
    while at < name.len() && at < LENGTH_MAX {
        hash = (hash ^ (name[at] | CASE_BIT) as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    (hash ^ hash >> 16) as usize % BUCKETS
}

/// Builds the hash table. Fails to compile if two commands share a name.
pub(super) const fn build(
    tables: &[&[&'static Entry]],
) -> [Option<(CommandId, &'static Entry)>; BUCKETS] {
    let mut index: [Option<(CommandId, &'static Entry)>; BUCKETS] = [None; BUCKETS];
    let (mut table, mut id) = (0, 0);
    while table < tables.len() {
        let mut at = 0;
        while at < tables[table].len() {
            let entry = tables[table][at];
            let mut bucket = hash(entry.name.as_bytes());
            while let Some((_, other)) = index[bucket] {
                assert!(!str_eq(other.name, entry.name), "a command is declared twice");
                bucket = (bucket + 1) % BUCKETS;
            }
            index[bucket] = Some((CommandId(id), entry));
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
