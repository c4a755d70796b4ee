//! Redis' compact encodings for small collections: listpack, ziplist, zipmap and intset.
//!
//! Each starts with a header. Listpack and ziplist elements are strings or integers. They also
//! store their own length or that of their predecessor, for reverse traversal.

use bytes::Bytes;

use super::reader::{ELEMENT_BYTES, Reader};
use crate::BadBytes;
use crate::integer::format_i64;

/// A compact encoding.
#[derive(Clone, Copy, Debug)]
pub(super) enum CompactEncoding {
    /// A listpack, used since Redis 7.0.
    ListPack,
    /// A ziplist, the predecessor of the listpack.
    ZipList,
    /// A zipmap, used for hashes before Redis 2.6.
    ZipMap,
    /// An intset: integers of a fixed width.
    IntSet,
}

/// A function that reads the next element, or returns `None` at the end.
type Next = Box<dyn FnMut(&mut Reader) -> Result<Option<Bytes>, BadBytes>>;

const END: u8 = 0xff;

impl Reader {
    /// Reads a string in a compact encoding, and returns its elements.
    pub(super) fn compact_elements(
        &mut self,
        packing: CompactEncoding,
    ) -> Result<Vec<Bytes>, BadBytes> {
        let mut reader = Self::new(self.string()?);
        let mut next = packing.elements(&mut reader)?;
        let mut elements = Vec::new();
        while let Some(element) = next(&mut reader)? {
            self.charge(ELEMENT_BYTES)?;
            elements.push(element);
        }
        Ok(elements)
    }
}

impl CompactEncoding {
    /// Reads the header, and returns a function that reads the elements.
    fn elements(self, reader: &mut Reader) -> Result<Next, BadBytes> {
        Ok(match self {
            Self::ListPack => {
                // The length in bytes, and the number of elements.
                reader.take(4 + 2)?;
                Box::new(next_listpack_element)
            }
            Self::ZipList => {
                // The length in bytes, the offset of the last element, and the number of elements.
                reader.take(4 + 4 + 2)?;
                Box::new(next_ziplist_element)
            }
            Self::ZipMap => {
                // The number of pairs.
                reader.take(1)?;
                let mut is_value = false;
                Box::new(move |reader| {
                    let text = next_zipmap_element(reader, is_value);
                    is_value = !is_value;
                    text
                })
            }
            Self::IntSet => {
                let width = u32::from_le_bytes(reader.array()?);
                let mut remaining = u32::from_le_bytes(reader.array()?);
                if !matches!(width, 2 | 4 | 8) {
                    return Err(BadBytes::new("RDB: invalid intset width"));
                }
                Box::new(move |reader| {
                    let Some(rest) = remaining.checked_sub(1) else { return Ok(None) };
                    remaining = rest;
                    read_integer(reader, u64::from(width)).map(Some)
                })
            }
        })
    }
}

/// Reads a little-endian signed integer of `width` bytes, and formats it in decimal.
fn read_integer(reader: &mut Reader, width: u64) -> Result<Bytes, BadBytes> {
    let bytes = reader.take(width)?;
    let sign = if bytes.last().is_some_and(|high| *high >= 0x80) { -1 } else { 0 };
    Ok(format_i64(bytes.iter().rev().fold(sign, |number, byte| number << 8 | i64::from(*byte))))
}

fn next_listpack_element(reader: &mut Reader) -> Result<Option<Bytes>, BadBytes> {
    let before = reader.remaining();
    let first = reader.byte()?;
    let element = match first {
        END => return Ok(None),
        0x00..=0x7f => format_i64(first.into()),
        0x80..=0xbf => reader.take(u64::from(first & 0x3f))?,
        0xc0..=0xdf => {
            // The highest of the 13 bits is the sign.
            let number = u16::from_be_bytes([first << 3, 0]).cast_signed() >> 3;
            format_i64((number | i16::from(reader.byte()?)).into())
        }
        0xe0..=0xef => {
            let length = u16::from_be_bytes([first & 0x0f, reader.byte()?]);
            reader.take(length.into())?
        }
        0xf0 => {
            let length = u32::from_le_bytes(reader.array()?);
            reader.take(length.into())?
        }
        0xf1 => read_integer(reader, 2)?,
        0xf2 => read_integer(reader, 3)?,
        0xf3 => read_integer(reader, 4)?,
        0xf4 => read_integer(reader, 8)?,
        _ => return Err(BadBytes::new("RDB: unknown listpack encoding")),
    };
    reader.take(encode_backlen(before - reader.remaining()).len() as u64)?;
    Ok(Some(element))
}

/// Encodes the backlen that follows a listpack element: its length in 7-bit groups, most
/// significant first. All bytes but the first have the top bit set.
pub(super) fn encode_backlen(length: usize) -> Vec<u8> {
    // Except for one byte, Redis' limit for each size is one lower than necessary.
    let count = match length {
        0..0x80 => 1,
        0x80..0x3fff => 2,
        0x3fff..0x1f_ffff => 3,
        0x1f_ffff..0xfff_ffff => 4,
        _ => 5,
    };
    let byte = |nth| (length >> (7 * nth)) as u8 & 0x7f | if nth + 1 < count { 0x80 } else { 0 };
    (0..count).rev().map(byte).collect()
}

fn next_ziplist_element(reader: &mut Reader) -> Result<Option<Bytes>, BadBytes> {
    match reader.byte()? {
        END => return Ok(None),
        // The previous element's length takes 4 more bytes.
        0xfe => drop(reader.take(4)?),
        _ => {}
    }
    let first = reader.byte()?;
    Ok(Some(match first {
        0x00..=0x3f => reader.take(first.into())?,
        0x40..=0x7f => {
            let length = u16::from_be_bytes([first & 0x3f, reader.byte()?]);
            reader.take(length.into())?
        }
        0x80..=0xbf => {
            let length = u32::from_be_bytes(reader.array()?);
            reader.take(length.into())?
        }
        0xc0 => read_integer(reader, 2)?,
        0xd0 => read_integer(reader, 4)?,
        0xe0 => read_integer(reader, 8)?,
        0xf0 => read_integer(reader, 3)?,
        0xfe => read_integer(reader, 1)?,
        0xf1..=0xfd => format_i64(i64::from(first - 0xf1)),
        _ => return Err(BadBytes::new("RDB: unknown ziplist encoding")),
    }))
}

/// Reads a zipmap field or value. A value may be followed by free space.
fn next_zipmap_element(reader: &mut Reader, is_value: bool) -> Result<Option<Bytes>, BadBytes> {
    let length = match reader.byte()? {
        END => return Ok(None),
        0xfe => u32::from_le_bytes(reader.array()?),
        length => length.into(),
    };
    let free = if is_value { reader.byte()? } else { 0 };
    let text = reader.take(length.into())?;
    reader.take(free.into())?;
    Ok(Some(text))
}
