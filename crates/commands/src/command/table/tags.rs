//! Command lookup by log tag, in tables built at compile time.

use std::sync::LazyLock;

use kontiki_types::codec::{DecodeError, Reader};

use super::index::str_eq;
use super::{CommandId, Entry, Flag};
use crate::command::framework::declare::{CommandEncoding, Declared, Decoder};
use crate::command::framework::no_touch;
use crate::command::txn::{barrier, resolved, staged_write, vote};
use crate::command::{
    Read, TABLES, Write, import, keyspace_read, record, run, staging, write_round,
};

type ReadDecoder = fn(&mut Reader<'_>) -> Result<Read, DecodeError>;
type WriteDecoder = fn(&mut Reader<'_>) -> Result<Write, DecodeError>;

/// The encodings of all reads and of all writes, indexed by tag.
static ENCODINGS: [[Option<CommandEncoding>; 256]; 2] = build(TABLES);

/// Returns the decoder of the read with this tag.
pub(crate) fn read_decoder(tag: u8) -> Option<ReadDecoder> {
    match ENCODINGS[0][usize::from(tag)]?.decoder {
        Decoder::Read(decode) => Some(decode),
        Decoder::Write(_) => None,
    }
}

/// Returns the decoder of the write with this tag.
pub(crate) fn write_decoder(tag: u8) -> Option<WriteDecoder> {
    match ENCODINGS[1][usize::from(tag)]?.decoder {
        Decoder::Write(decode) => Some(decode),
        Decoder::Read(_) => None,
    }
}

/// Returns whether the write with this tag belongs to a `denyoom` command, or stages a value.
pub(crate) fn needs_memory(tag: u8) -> bool {
    static DENY_OOM: LazyLock<[bool; 256]> = LazyLock::new(|| {
        let mut deny_oom = [false; 256];
        for (_, entry) in CommandId::all().filter(|(_, entry)| entry.is(Flag::Denyoom)) {
            for encoding in [entry.encoding, entry.other_encoding].into_iter().flatten() {
                deny_oom[usize::from(encoding.tag)] |=
                    matches!(encoding.decoder, Decoder::Write(_));
            }
        }
        deny_oom[usize::from(staging::StagePart::ENCODING.tag)] = true;
        deny_oom
    });
    DENY_OOM[usize::from(tag)]
}

/// Builds the tables. Fails to compile if two types share a tag. Several entries may share a type.
pub(super) const fn build(tables: &[&[&Entry]]) -> [[Option<CommandEncoding>; 256]; 2] {
    let mut encodings = [[None; 256]; 2];
    let mut table = 0;
    while table < tables.len() {
        let mut at = 0;
        while at < tables[table].len() {
            let entry = tables[table][at];
            add(&mut encodings, entry.encoding);
            add(&mut encodings, entry.other_encoding);
            let mut sub = 0;
            while sub < entry.subcommands.len() {
                add(&mut encodings, entry.subcommands[sub].encoding);
                add(&mut encodings, entry.subcommands[sub].other_encoding);
                sub += 1;
            }
            at += 1;
        }
        table += 1;
    }
    add_all(&mut encodings, &run::ENCODINGS);
    add_all(&mut encodings, &write_round::ENCODINGS);
    add_all(&mut encodings, &crate::command::read_round::ENCODINGS);
    add_all(&mut encodings, &crate::command::probe::ENCODINGS);
    add_all(&mut encodings, &import::ENCODINGS);
    add_all(&mut encodings, &staging::ENCODINGS);
    add_all(&mut encodings, &no_touch::ENCODINGS);
    add_all(&mut encodings, &barrier::ENCODINGS);
    add_all(&mut encodings, &keyspace_read::ENCODINGS);
    add_all(&mut encodings, &resolved::ENCODINGS);
    add_all(&mut encodings, &record::ENCODINGS);
    add_all(&mut encodings, &staged_write::ENCODINGS);
    add_all(&mut encodings, &vote::ENCODINGS);
    encodings
}

const fn add_all(
    encodings: &mut [[Option<CommandEncoding>; 256]; 2],
    mut more: &[CommandEncoding],
) {
    while let [first, rest @ ..] = more {
        add(encodings, Some(*first));
        more = rest;
    }
}

const fn add(
    encodings: &mut [[Option<CommandEncoding>; 256]; 2],
    encoding: Option<CommandEncoding>,
) {
    let Some(encoding) = encoding else { return };
    let kind = match encoding.decoder {
        Decoder::Read(_) => 0,
        Decoder::Write(_) => 1,
    };
    let slot = &mut encodings[kind][encoding.tag as usize];
    if let Some(other) = slot {
        assert!(str_eq(other.name, encoding.name), "two commands have the same tag in the log");
    }
    *slot = Some(encoding);
}
