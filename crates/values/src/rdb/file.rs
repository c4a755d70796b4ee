//! The RDB file format: the header, and the opcodes between values.
//!
//! ```text
//! file   := header · item … · end (1 byte) · CRC-64 of the above (8 bytes, little-endian; since version 5)
//! header := "REDIS" · version (4 digits) | "VALKEY" · version (3 digits)
//! ```

use bytes::Bytes;

use super::unsupported::{skip_key_metadata, skip_module_data};
use super::{Decoded, Reader, Unsupported, types};
use crate::{BadBytes, Value};

/// The length of the file header.
pub const VERSION_BYTES: usize = 9;

/// The memory budget for decoding one value.
pub(super) const BUDGET: usize = 2 << 30;

/// RDB opcodes. An item starts with either an opcode or a value type.
pub(super) mod codes {
    pub(super) const VALKEY_SLOT_IMPORT: u8 = 0xf3;
    pub(super) const SLOT_INFO: u8 = 0xf4;
    pub(in crate::rdb) const LIBRARY: u8 = 0xf5;
    pub(super) const MODULE: u8 = 0xf7;
    pub(super) const IDLE: u8 = 0xf8;
    pub(super) const FREQUENCY: u8 = 0xf9;
    pub(super) const AUX: u8 = 0xfa;
    pub(super) const RESIZE_DB: u8 = 0xfb;
    pub(in crate::rdb) const EXPIRE_TIME_MS: u8 = 0xfc;
    pub(super) const EXPIRE_TIME: u8 = 0xfd;
    pub(in crate::rdb) const DATABASE: u8 = 0xfe;
    pub(in crate::rdb) const END: u8 = 0xff;
}

pub(super) const MODULE_METADATA: &str = "the metadata of modules, such as search indexes";

/// An item of an RDB file.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// A key with its value.
    Key {
        /// The key.
        key: Bytes,
        /// Its value.
        value: Value,
        /// Its expiry, in milliseconds since the Unix epoch.
        ends_at: Option<u64>,
    },
    /// A key with a module's value, which only that module can decode.
    OfModule {
        /// The key.
        key: Bytes,
        /// The name of the module's type.
        name: String,
    },
    /// A database selector, which applies to the following keys.
    Database(u64),
    /// The source code of a function library.
    Library(Bytes),
    /// An item to skip, such as an auxiliary field or an empty collection.
    Note,
    /// The end of the file. Only the checksum follows.
    End,
}

/// An [`Item`], or a key whose value Kontiki cannot store.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// Any other item. Never [`Item::OfModule`].
    Item(Item),
    /// A key that must be skipped.
    Unsupported {
        /// The key.
        key: Bytes,
        /// The type of its value.
        value: Unsupported,
    },
}

/// The dialect and version of a file, from its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    version: u32,
    is_valkey: bool,
}

impl Format {
    /// Parses a file header. Returns `None` if it is not an RDB header.
    pub fn from_header(header: &[u8; VERSION_BYTES]) -> Option<Self> {
        let valkey = header.strip_prefix(b"VALKEY");
        let digits = valkey.or_else(|| header.strip_prefix(b"REDIS"))?;
        let version = std::str::from_utf8(digits).ok()?.parse().ok()?;
        Some(Self { version, is_valkey: valkey.is_some() })
    }

    /// Returns whether a checksum follows [`Item::End`].
    pub fn has_checksum(self) -> bool {
        self.version >= 5
    }

    /// Parses the record at the start of `bytes`, and returns it with the remaining bytes. Returns
    /// `Ok(None)` if the record is incomplete.
    ///
    /// # Errors
    /// Fails if the record is corrupt, or has an unknown type and thus an unknown length.
    pub fn record(self, bytes: &Bytes) -> Result<Option<(Record, Bytes)>, BadBytes> {
        self.record_with_warning(bytes, |_| {})
    }

    /// Like [`Format::record`], and passes `on_drop` a description of any metadata that it drops.
    ///
    /// # Errors
    /// As for [`Format::record`].
    pub fn record_with_warning(
        self,
        bytes: &Bytes,
        on_drop: impl FnOnce(&'static str),
    ) -> Result<Option<(Record, Bytes)>, BadBytes> {
        let mut reader = Reader::new(bytes.clone()).with_valkey_dialect(self.is_valkey);
        reader.set_budget(BUDGET);
        match read(&mut reader) {
            Ok(record) => {
                if let Some(metadata) = reader.dropped {
                    on_drop(metadata);
                }
                Ok(Some((record, reader.rest())))
            }
            Err(_) if reader.is_short() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the version in a file header, or `None` if it is not an RDB header.
pub fn version(header: &[u8; VERSION_BYTES]) -> Option<u32> {
    Format::from_header(header).map(|format| format.version)
}

/// Parses the item at the start of `bytes` in Redis' dialect, and returns it with the remaining
/// bytes. Returns `Ok(None)` if the item is incomplete.
///
/// # Errors
/// As for [`Format::record`]. Also fails on [`Unsupported`] values other than those of modules.
pub fn item(bytes: &Bytes) -> Result<Option<(Item, Bytes)>, BadBytes> {
    let format = Format { version: super::VERSION.into(), is_valkey: false };
    let Some((record, rest)) = format.record(bytes)? else { return Ok(None) };
    let item = match record {
        Record::Item(item) => item,
        Record::Unsupported { key, value: Unsupported::Module(name) } => {
            Item::OfModule { key, name }
        }
        Record::Unsupported { key, value } => return Err(key_error(&key, value)),
    };
    Ok(Some((item, rest)))
}

fn read(reader: &mut Reader) -> Result<Record, BadBytes> {
    let mut ends_at = None;
    let item = loop {
        match reader.byte()? {
            codes::EXPIRE_TIME_MS => ends_at = Some(u64::from_le_bytes(reader.array()?)),
            codes::EXPIRE_TIME => {
                ends_at = Some(u64::from(u32::from_le_bytes(reader.array()?)) * 1000);
            }
            codes::IDLE => drop(reader.length()?),
            codes::FREQUENCY => drop(reader.byte()?),
            codes::VALKEY_SLOT_IMPORT if reader.is_valkey() => {
                // The file has only some keys of these slots, and another node still owns them.
                return Err(BadBytes::new(
                    "RDB: saved during a slot migration; save the file again after the migration",
                ));
            }
            types::KEY_METADATA => {
                reader.dropped = Some(MODULE_METADATA);
                skip_key_metadata(reader)?;
            }
            codes::AUX => {
                reader.skip_string()?;
                reader.skip_string()?;
                break Item::Note;
            }
            codes::RESIZE_DB => break skip_numbers(reader, 2)?,
            codes::SLOT_INFO => break skip_numbers(reader, 3)?,
            codes::MODULE => {
                // The module id, and a tagged number that selects when to load the data.
                skip_numbers(reader, 3)?;
                skip_module_data(reader)?;
                reader.dropped = Some(MODULE_METADATA);
                break Item::Note;
            }
            codes::LIBRARY => break Item::Library(reader.string()?),
            codes::DATABASE => break Item::Database(reader.length()?),
            codes::END => break Item::End,
            value_type => {
                let key = reader.string()?;
                match reader.decode(value_type).map_err(|error| key_error(&key, error))? {
                    Decoded::Value(value) => break Item::Key { key, value, ends_at },
                    // Redis skips such a key, too.
                    Decoded::Empty => break Item::Note,
                    Decoded::Unsupported(value) => return Ok(Record::Unsupported { key, value }),
                }
            }
        }
    };
    Ok(Record::Item(item))
}

fn skip_numbers(reader: &mut Reader, count: usize) -> Result<Item, BadBytes> {
    (0..count).try_for_each(|_| reader.length().map(drop))?;
    Ok(Item::Note)
}

fn key_error(key: &[u8], error: impl std::fmt::Display) -> BadBytes {
    BadBytes::new(format!("key \"{}\": {error}", key.escape_ascii()))
}
