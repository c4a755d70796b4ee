//! The RDB encoding of streams.
//!
//! ```text
//! stream   := blocks · length · last id · [first id · last deleted id · entries ever added] · groups · [producers]
//! block    := id of its first entry · listpack
//! listpack := entry count · deleted count · fields · 0 · entry*          fields := count · name*
//! entry    := flags · id delta from the block (two numbers) · [fields] · value* · count of preceding elements
//! group    := name · last id · [entries read] · pending · consumers · [ids released by XNACK]
//! pending  := id · delivery time · delivery count
//! consumer := name · seen time · [active time] · pending ids
//! ```
//!
//! Parts in brackets were added by later stream types. Each value follows its field, unless the
//! entry shares the block's fields.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::compact::{CompactEncoding, encode_backlen};
use super::writer::{put_length, put_string};
use super::{Reader, types};
use crate::BadBytes;
use crate::Rules;
use crate::collection::stream::{Entry, Group, Id, Pending, Stream};
use crate::integer::parse_i64;

/// Flags of an entry.
const IS_DELETED: i64 = 1;
const HAS_SAME_FIELDS: i64 = 2;

/// The listpack elements of an entry besides its fields and values: the flags and the id.
const ENTRY_HEAD: i64 = 3;

/// The approximate memory of a group or consumer, which takes only a few bytes in a payload.
const MEMBER_BYTES: usize = 128;

pub(super) fn read(reader: &mut Reader, value_type: u8) -> Result<Stream, BadBytes> {
    let mut stream = Stream::default();
    for _ in 0..reader.length()? {
        let key = reader.string()?;
        let first = read_raw_id(&mut Reader::new(key))?;
        let elements = reader.compact_elements(CompactEncoding::ListPack)?;
        read_block(reader, &mut stream, first, &mut elements.into_iter())?;
    }
    let length = reader.length()?;
    if length != stream.len() as u64 {
        return Err(BadBytes::new("RDB: stream length mismatch"));
    }
    let last = read_id(reader)?;
    if stream.last_entry_id().is_some_and(|top| top > last) {
        return Err(BadBytes::new("RDB: stream entry id exceeds the last id"));
    }
    (stream.last, stream.added) = (last, length);
    if value_type != types::STREAM {
        // Skip the first id, which follows from the entries.
        read_id(reader)?;
        stream.deleted = read_id(reader)?;
        stream.added = reader.length()?;
    }
    for _ in 0..reader.length()? {
        let mut group = read_group(reader, value_type)?;
        if value_type == types::STREAM {
            group.read = stream.ordinal(group.last);
        }
        if stream.group(&group.name).is_some() {
            return Err(BadBytes::new("RDB: duplicate consumer group"));
        }
        stream.set_group(group);
    }
    if value_type >= types::STREAM_4 {
        skip_producers(reader)?;
    }
    Ok(stream)
}

/// Skips the deduplication state of `XADD IDMP`. No command of Kontiki would read it.
fn skip_producers(reader: &mut Reader) -> Result<(), BadBytes> {
    // The retention time and count for message ids.
    read_id(reader)?;
    for _ in 0..reader.length()? {
        reader.dropped = Some("the deduplication state of XADD IDMP");
        reader.skip_string()?;
        for _ in 0..reader.length()? {
            reader.skip_string()?;
            read_id(reader)?;
        }
    }
    // The counts of added entries and of duplicates.
    read_id(reader).map(drop)
}

/// Reads a raw 16-byte id.
fn read_raw_id(reader: &mut Reader) -> Result<Id, BadBytes> {
    Ok(Id::new(u64::from_be_bytes(reader.array()?), u64::from_be_bytes(reader.array()?)))
}

/// Reads an id stored as two length-encoded numbers.
fn read_id(reader: &mut Reader) -> Result<Id, BadBytes> {
    Ok(Id::new(reader.length()?, reader.length()?))
}

/// Appends the entries of a block to the stream.
fn read_block(
    reader: &mut Reader,
    stream: &mut Stream,
    first: Id,
    elements: &mut impl Iterator<Item = Bytes>,
) -> Result<(), BadBytes> {
    let corrupt = || BadBytes::new("RDB: corrupt stream listpack");
    let entries =
        next_integer(elements)?.checked_add(next_integer(elements)?).ok_or_else(corrupt)?;
    let count = next_integer(elements)?;
    let fields: Vec<Bytes> = (0..count).map_while(|_| elements.next()).collect();
    next_integer(elements)?;
    for _ in 0..entries {
        let flags = next_integer(elements)?;
        let ms = first.ms().wrapping_add_signed(next_integer(elements)?);
        let id = Id::new(ms, first.seq().wrapping_add_signed(next_integer(elements)?));
        let mut value = || elements.next().ok_or_else(corrupt);
        let pairs = if flags & HAS_SAME_FIELDS != 0 {
            let pair = |field: &Bytes| Ok((field.clone(), value()?));
            fields.iter().map(pair).collect::<Result<Vec<_>, _>>()?
        } else {
            let count = parse_i64(&value()?).ok_or_else(corrupt)?;
            (0..count).map(|_| Ok((value()?, value()?))).collect::<Result<Vec<_>, _>>()?
        };
        next_integer(elements)?;
        if flags & IS_DELETED == 0 {
            if id <= stream.last || pairs.is_empty() {
                return Err(corrupt());
            }
            // Each entry gets a copy of the block's fields, so charge for them.
            reader.charge(pairs.iter().map(|(field, value)| field.len() + value.len()).sum())?;
            stream.append(id, &pairs);
        }
    }
    Ok(())
}

fn next_integer(elements: &mut impl Iterator<Item = Bytes>) -> Result<i64, BadBytes> {
    let number = elements.next().and_then(|element| parse_i64(&element));
    number.ok_or_else(|| BadBytes::new("RDB: expected an integer in a stream listpack"))
}

fn read_group(reader: &mut Reader, value_type: u8) -> Result<Group, BadBytes> {
    let (name, last) = (reader.string()?, read_id(reader)?);
    let read = match value_type {
        types::STREAM => None,
        // -1 means unknown. Other negative counts have wrapped around.
        _ => Some(reader.length()?.cast_signed()).filter(|read| *read != -1),
    };
    reader.charge(MEMBER_BYTES)?;
    let mut group = Group::new(&name, last, read);
    let mut deliveries = BTreeMap::new();
    for _ in 0..reader.length()? {
        let id = read_raw_id(reader)?;
        deliveries.insert(id, (read_time(reader)?, reader.length()?.cast_signed()));
    }
    for _ in 0..reader.length()? {
        let consumer = reader.string()?;
        let seen = read_time(reader)?;
        if value_type >= types::STREAM_3 {
            read_time(reader)?;
        }
        reader.charge(MEMBER_BYTES)?;
        if !group.create_consumer(&consumer, seen) {
            return Err(BadBytes::new("RDB: duplicate consumer"));
        }
        assign(reader, &mut group, &consumer, &mut deliveries)?;
    }
    if value_type >= types::STREAM_5 {
        // XNACK leaves pending entries without an owner. Redis's XPENDING shows their consumer as
        // the empty string, so a consumer of that name owns them here, until they are claimed.
        if !deliveries.is_empty() {
            group.create_consumer(b"", 0);
        }
        assign(reader, &mut group, &Bytes::new(), &mut deliveries)?;
    }
    match deliveries.is_empty() {
        true => Ok(group),
        false => Err(BadBytes::new("RDB: pending entry without a consumer")),
    }
}

/// Reads a list of ids, and moves their delivery times and counts from `deliveries` to a consumer.
fn assign(
    reader: &mut Reader,
    group: &mut Group,
    consumer: &Bytes,
    deliveries: &mut BTreeMap<Id, (u64, i64)>,
) -> Result<(), BadBytes> {
    for _ in 0..reader.length()? {
        let id = read_raw_id(reader)?;
        let delivery = deliveries.remove(&id);
        let (delivered_at, delivery_count) =
            delivery.ok_or_else(|| BadBytes::new("RDB: an unknown pending entry"))?;
        // Each entry looks its consumer up by name, so a long name multiplies the work.
        reader.charge(consumer.len())?;
        group.set(Pending { id, consumer: consumer.clone(), delivered_at, delivery_count });
    }
    Ok(())
}

/// Reads a time in milliseconds since the Unix epoch.
fn read_time(reader: &mut Reader) -> Result<u64, BadBytes> {
    reader.array().map(u64::from_le_bytes)
}

/// Encodes a stream as [`types::STREAM_2`].
pub(super) fn put(stream: &Stream, rules: Rules, out: &mut Vec<u8>) {
    // A trim by id can leave a block without live entries, which Redis 8.8 refuses to load.
    let is_written = |length: &usize| *length > 0 || !rules.dump_skips_empty_blocks();
    let lengths: Vec<usize> = stream.block_lengths().filter(is_written).collect();
    put_length(out, lengths.len() as u64);
    let mut entries = stream.range(Id::ZERO, Id::MAX);
    for length in lengths {
        let block: Vec<&Entry> = entries.by_ref().take(length).collect();
        let first = block.first().map_or(Id::ZERO, |entry| entry.id);
        put_length(out, 16);
        put_raw_id(out, first);
        put_string(out, &encode_block(first, &block));
    }
    put_length(out, stream.len() as u64);
    for id in [stream.last, stream.first().unwrap_or_default(), stream.deleted] {
        put_encoded_id(out, id);
    }
    put_length(out, stream.added);
    put_length(out, stream.groups().len() as u64);
    for group in stream.groups().iter() {
        put_string(out, &group.name);
        put_encoded_id(out, group.last);
        put_length(out, group.read.unwrap_or(-1).cast_unsigned());
        put_length(out, group.pending().len() as u64);
        for pending in group.pending().iter() {
            put_raw_id(out, pending.id);
            out.extend(pending.delivered_at.to_le_bytes());
            put_length(out, pending.delivery_count.cast_unsigned());
        }
        put_length(out, group.consumers().len() as u64);
        for consumer in group.consumers().iter() {
            put_string(out, &consumer.name);
            out.extend(consumer.seen.to_le_bytes());
            put_length(out, consumer.pending.len() as u64);
            consumer.pending.iter().for_each(|id| put_raw_id(out, *id));
        }
    }
}

fn put_raw_id(out: &mut Vec<u8>, id: Id) {
    out.extend(id.ms().to_be_bytes());
    out.extend(id.seq().to_be_bytes());
}

fn put_encoded_id(out: &mut Vec<u8>, id: Id) {
    put_length(out, id.ms());
    put_length(out, id.seq());
}

/// Encodes the entries of a block as a listpack.
fn encode_block(first: Id, entries: &[&Entry]) -> Bytes {
    let fields = |entry: &Entry| entry.fields_and_values().step_by(2).collect::<Vec<_>>();
    let shared = entries.first().map_or(Vec::new(), |entry| fields(entry));
    let mut pack = ListpackBuilder::default();
    pack.numbers([entries.len() as i64, 0, shared.len() as i64]);
    shared.iter().for_each(|field| pack.text(field));
    pack.numbers([0]);
    for entry in entries {
        let has_same_fields = fields(entry) == shared;
        let ms = entry.id.ms().wrapping_sub(first.ms()).cast_signed();
        let seq = entry.id.seq().wrapping_sub(first.seq()).cast_signed();
        pack.numbers([if has_same_fields { HAS_SAME_FIELDS } else { 0 }, ms, seq]);
        let words: Vec<Bytes> = entry.fields_and_values().collect();
        let count = words.len() as i64 / 2;
        if has_same_fields {
            words.iter().skip(1).step_by(2).for_each(|value| pack.text(value));
            pack.numbers([count + ENTRY_HEAD]);
        } else {
            pack.numbers([count]);
            words.iter().for_each(|word| pack.text(word));
            pack.numbers([2 * count + 1 + ENTRY_HEAD]);
        }
    }
    pack.finish()
}

/// A listpack builder.
#[derive(Default)]
struct ListpackBuilder {
    elements: Vec<u8>,
    count: usize,
}

impl ListpackBuilder {
    fn element(&mut self, parts: &[&[u8]]) {
        let length = parts.iter().map(|part| part.len()).sum();
        parts.iter().for_each(|part| self.elements.extend_from_slice(part));
        self.elements.extend(encode_backlen(length));
        self.count += 1;
    }

    fn numbers(&mut self, numbers: impl IntoIterator<Item = i64>) {
        for number in numbers {
            match (u8::try_from(number), i16::try_from(number)) {
                (Ok(small @ 0..=0x7f), _) => self.element(&[&[small]]),
                (_, Ok(short)) => self.element(&[&[0xf1], &short.to_le_bytes()]),
                _ => self.element(&[&[0xf4], &number.to_le_bytes()]),
            }
        }
    }

    fn text(&mut self, text: &[u8]) {
        match text.len() {
            length @ 0..0x40 => self.element(&[&[length as u8 | 0x80], text]),
            length @ 0x40..0x1000 => self.element(&[&(length as u16 | 0xe000).to_be_bytes(), text]),
            length => self.element(&[&[0xf0], &(length as u32).to_le_bytes(), text]),
        }
    }

    fn finish(self) -> Bytes {
        const HEAD_BYTES: usize = 6;
        let length = HEAD_BYTES + self.elements.len() + 1;
        // The maximum value means that the count is unknown.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        let head = [&(length as u32).to_le_bytes()[..], &count.to_le_bytes()].concat();
        [head, self.elements, vec![0xff]].concat().into()
    }
}
