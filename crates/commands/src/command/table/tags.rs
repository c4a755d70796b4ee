//! Command lookup by log tag, in tables built at compile time.

use std::sync::LazyLock;

use kontiki_types::ClusterVersion;
use kontiki_values::codec::{DecodeError, Reader};

use super::index::same;
use super::{CommandId, Entry, Flag};
use crate::command::framework::declare::{CommandEncoding, Decoder};
use crate::command::{Read, TABLES, Write};

type ReadDecoder = fn(&mut Reader<'_>) -> Result<Read, DecodeError>;
type WriteDecoder = fn(&mut Reader<'_>) -> Result<Write, DecodeError>;

/// The encodings of all reads and of all writes, indexed by tag.
static FORMS: [[Option<CommandEncoding>; 256]; 2] = build(TABLES);

/// Returns the decoder of the read with this tag.
pub(crate) fn read(tag: u8) -> Option<ReadDecoder> {
    match FORMS[0][usize::from(tag)]?.take {
        Decoder::Read(take) => Some(take),
        Decoder::Write(_) => None,
    }
}

/// Returns the decoder of the write with this tag.
pub(crate) fn write(tag: u8) -> Option<WriteDecoder> {
    match FORMS[1][usize::from(tag)]?.take {
        Decoder::Write(take) => Some(take),
        Decoder::Read(_) => None,
    }
}

/// Returns the cluster version that introduced the read with this tag.
pub(crate) fn read_level(tag: u8) -> ClusterVersion {
    FORMS[0][usize::from(tag)].map_or(ClusterVersion::NEWEST, |form| form.level)
}

/// Returns the cluster version that introduced the write with this tag.
pub(crate) fn write_level(tag: u8) -> ClusterVersion {
    FORMS[1][usize::from(tag)].map_or(ClusterVersion::NEWEST, |form| form.level)
}

/// Returns whether the write with this tag is a long write.
pub(crate) fn is_long(tag: u8) -> bool {
    FORMS[1][usize::from(tag)].is_some_and(|form| form.is_long)
}

/// Returns whether the write with this tag belongs to a `denyoom` command.
pub(crate) fn needs_memory(tag: u8) -> bool {
    static NEED: LazyLock<[bool; 256]> = LazyLock::new(|| {
        let mut need = [false; 256];
        for (_, entry) in CommandId::all().filter(|(_, entry)| entry.is(Flag::Denyoom)) {
            for form in [entry.form, entry.other_form].into_iter().flatten() {
                need[usize::from(form.tag)] |= matches!(form.take, Decoder::Write(_));
            }
        }
        need
    });
    NEED[usize::from(tag)]
}

/// Builds the tables. Fails to compile if two types share a tag. Several entries may share a type.
pub(super) const fn build(tables: &[&[&Entry]]) -> [[Option<CommandEncoding>; 256]; 2] {
    let mut forms = [[None; 256]; 2];
    let mut table = 0;
    while table < tables.len() {
        let mut at = 0;
        while at < tables[table].len() {
            let entry = tables[table][at];
            add(&mut forms, entry.form);
            add(&mut forms, entry.other_form);
            let mut sub = 0;
            while sub < entry.subcommands.len() {
                add(&mut forms, entry.subcommands[sub].form);
                add(&mut forms, entry.subcommands[sub].other_form);
                sub += 1;
            }
            at += 1;
        }
        table += 1;
    }
    forms
}

const fn add(forms: &mut [[Option<CommandEncoding>; 256]; 2], form: Option<CommandEncoding>) {
    let Some(form) = form else { return };
    let kind = match form.take {
        Decoder::Read(_) => 0,
        Decoder::Write(_) => 1,
    };
    let place = &mut forms[kind][form.tag as usize];
    if let Some(other) = place {
        assert!(same(other.name, form.name), "two commands have the same tag in the log");
    }
    *place = Some(form);
}
