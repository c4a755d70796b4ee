//! The encoding of migration chunks: the sending group's cluster version (1 byte), followed by
//! items.

use kontiki_commands::command::record::ClusterRecord;
use kontiki_types::{ClientId, ClusterVersion, LogTime, Seq, Slot};
use kontiki_values::encoding::{BadBytes, Cursor, put_blob, put_varint};
use kontiki_values::layout::{read_cluster_version, read_header, read_slot};

use crate::sessions::Record;
use crate::state::slots::SlotMeta;
use crate::state::watch_markers::Marker;

const ROW: u8 = b'R';
const DELETED: u8 = b'D';
const CLEARED: u8 = b'X';
const SLOT: u8 = b'S';
const LOW: u8 = b'L';
const RECORD: u8 = b'C';
const MARKER: u8 = b'W';
const IMPORT_EPOCH: u8 = b'I';
const NAME_INDEX: u8 = b'N';
const CLUSTER_RECORD: u8 = b'U';

/// An item of a migration chunk.
#[derive(Debug)]
pub(super) enum Item<'a> {
    /// A key and its data row.
    Row { key: &'a [u8], row: &'a [u8] },
    /// A deleted key.
    Deleted { key: &'a [u8] },
    /// A flush of the slot.
    Cleared { slot: Slot },
    /// The slot's version counters.
    Slot { slot: Slot, version: u64, deleted: u64 },
    /// The state of the slot's name index, whose entries are rows.
    NameIndex { slot: Slot, primary: u8, rebuild: u64 },
    /// A client's low-water mark.
    Low { client: ClientId, low: Seq, until: LogTime },
    /// A completion record, with its reply if that has its own row.
    Record { client: ClientId, record: Record, reply: Option<&'a [u8]> },
    /// A watch marker.
    Marker(Marker),
    /// The source group's import epoch.
    ImportEpoch(u64),
    /// The source group's copy of the cluster record.
    ClusterRecord(ClusterRecord),
}

impl Item<'_> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        if out.is_empty() {
            // A placeholder, which the exporter replaces with the group's cluster version.
            out.push(ClusterVersion::default().get());
        }
        match self {
            Self::Row { key, row } => {
                out.push(ROW);
                put_blob(out, key);
                put_blob(out, row);
            }
            Self::Deleted { key } => {
                out.push(DELETED);
                put_blob(out, key);
            }
            Self::Cleared { slot } => {
                out.push(CLEARED);
                out.extend_from_slice(&slot.get().to_be_bytes());
            }
            Self::Slot { slot, version, deleted } => {
                out.push(SLOT);
                out.extend_from_slice(&slot.get().to_be_bytes());
                put_varint(out, *version);
                put_varint(out, version - deleted);
            }
            Self::NameIndex { slot, primary, rebuild } => {
                out.push(NAME_INDEX);
                out.extend_from_slice(&slot.get().to_be_bytes());
                out.push(*primary);
                put_varint(out, *rebuild);
            }
            Self::Low { client, low, until } => {
                out.push(LOW);
                out.extend_from_slice(&client.to_bytes());
                put_low(out, *low, *until);
            }
            Self::Record { client, record, reply } => {
                out.push(RECORD);
                out.extend_from_slice(&client.to_bytes());
                put_record(out, record, *reply);
            }
            Self::ImportEpoch(epoch) => {
                out.push(IMPORT_EPOCH);
                put_varint(out, *epoch);
            }
            Self::ClusterRecord(record) => {
                out.push(CLUSTER_RECORD);
                let mut fields = Vec::new();
                kontiki_types::codec::Field::put(record, &mut fields);
                put_blob(out, &fields);
            }
            Self::Marker(marker) => {
                out.push(MARKER);
                marker.encode(out);
            }
        }
    }
}

/// Decodes a chunk, and calls `visit` with every item.
pub(super) fn for_each_item<'a>(
    payload: &'a [u8],
    mut visit: impl FnMut(Item<'a>) -> Result<(), BadBytes>,
) -> Result<(), BadBytes> {
    let mut cursor = Cursor::new(payload);
    if cursor.is_empty() {
        return Ok(());
    }
    read_cluster_version("migration chunk", cursor.u8()?)?;
    while !cursor.is_empty() {
        visit(match cursor.u8()? {
            ROW => {
                let (key, row) = (cursor.blob()?, cursor.blob()?);
                read_header(row)?;
                Item::Row { key, row }
            }
            DELETED => Item::Deleted { key: cursor.blob()? },
            CLEARED => Item::Cleared { slot: read_slot(&mut cursor)? },
            SLOT => {
                let (slot, version) = (read_slot(&mut cursor)?, cursor.varint()?);
                let deleted = version.checked_sub(cursor.varint()?);
                let deleted =
                    deleted.ok_or(BadBytes::new("slot: deletion version out of range"))?;
                Item::Slot { slot, version, deleted }
            }
            NAME_INDEX => Item::NameIndex {
                slot: read_slot(&mut cursor)?,
                primary: SlotMeta::read_primary(&mut cursor)?,
                rebuild: cursor.varint()?,
            },
            LOW => {
                let client = ClientId::from_bytes(cursor.array()?);
                let (low, until) = read_low(&mut cursor)?;
                Item::Low { client, low, until }
            }
            RECORD => {
                let client = ClientId::from_bytes(cursor.array()?);
                let (record, reply) = read_record(&mut cursor)?;
                Item::Record { client, record, reply }
            }
            IMPORT_EPOCH => Item::ImportEpoch(cursor.varint()?),
            CLUSTER_RECORD => {
                let fields = cursor.blob()?.to_vec().into();
                Item::ClusterRecord(kontiki_values::codec::decode_exact(&fields, "cluster record")?)
            }
            MARKER => Item::Marker(Marker::decode(&mut cursor)?),
            _ => return Err(BadBytes::new("migration chunk: unknown item tag")),
        })?;
    }
    Ok(())
}

/// Encodes a low-water mark in its staged and pinned form.
pub(super) fn put_low(out: &mut Vec<u8>, low: Seq, until: LogTime) {
    put_varint(out, low.0);
    put_varint(out, until.0);
}

pub(super) fn read_low(cursor: &mut Cursor<'_>) -> Result<(Seq, LogTime), BadBytes> {
    Ok((Seq(cursor.varint()?), LogTime(cursor.varint()?)))
}

/// Encodes a completion record in its staged and pinned form, followed by its reply if that has its
/// own row.
pub(super) fn put_record(out: &mut Vec<u8>, record: &Record, reply: Option<&[u8]>) {
    record.encode(out);
    if record.has_reply_row() {
        put_blob(out, reply.unwrap_or_default());
    }
}

pub(super) fn read_record<'a>(
    cursor: &mut Cursor<'a>,
) -> Result<(Record, Option<&'a [u8]>), BadBytes> {
    let record = Record::decode(cursor)?;
    let reply = if record.has_reply_row() { Some(cursor.blob()?) } else { None };
    let recorded = reply.map(crate::sessions::RecordedReply::from_encoded);
    if recorded.is_some_and(|recorded| recorded != record.reply) {
        return Err(BadBytes::new("reply does not match its completion record"));
    }
    Ok((record, reply))
}
