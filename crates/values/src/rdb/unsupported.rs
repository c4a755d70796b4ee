//! Redis and Valkey values that Kontiki does not support.
//!
//! They are parsed only to be skipped, so that the other keys of a file can be read.

use super::Reader;
use crate::BadBytes;

/// A well-formed value that Kontiki cannot store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unsupported {
    /// A value of the module type with this name.
    #[error("a value of the module type {0}")]
    Module(String),
    /// A hash in which at least one field has its own expiry. The reader supports such hashes, and
    /// never returns this variant.
    #[error("a hash with fields that have their own expiry")]
    FieldExpiry,
    /// A sparse array of Redis 8.8.
    #[error("a value of the type array")]
    Array,
}

/// Skips a module's value and returns the name of its type.
pub(super) fn skip_module_value(reader: &mut Reader) -> Result<String, BadBytes> {
    // The id is nine letters of six bits each, followed by ten bits of version.
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = reader.length()?;
    skip_module_data(reader)?;
    let letter = |at: u32| char::from(LETTERS[(id >> (10 + 6 * at)) as usize % 64]);
    Ok((0..9).rev().map(letter).collect())
}

/// Skips a module's serialized data: tagged numbers and strings, terminated by tag 0.
pub(super) fn skip_module_data(reader: &mut Reader) -> Result<(), BadBytes> {
    loop {
        match reader.length()? {
            0 => return Ok(()),
            1 | 2 => drop(reader.length()?),
            3 => drop(reader.take(4)?),
            4 => drop(reader.take(8)?),
            5 => reader.skip_string()?,
            _ => return Err(BadBytes::new("RDB: unknown module opcode")),
        }
    }
}

/// Skips the metadata that modules have attached to a key, such as a search index's document id.
pub(super) fn skip_key_metadata(reader: &mut Reader) -> Result<(), BadBytes> {
    for _ in 0..reader.length()? {
        // The name and version of the metadata's class.
        reader.take(4)?;
        skip_module_data(reader)?;
    }
    Ok(())
}

/// Skips a sparse array: its length, an optional insert cursor, and tagged elements with their
/// indexes.
pub(super) fn skip_array(reader: &mut Reader) -> Result<(), BadBytes> {
    let count = reader.length()?;
    if reader.length()? != 0 {
        reader.length()?;
    }
    for _ in 0..count {
        reader.length()?;
        match reader.length()? {
            0 | 3 => reader.skip_string()?,
            1 | 2 => drop(reader.take(8)?),
            _ => return Err(BadBytes::new("RDB: unknown array element tag")),
        }
    }
    Ok(())
}
