//! Snapshots: the logical state, serialized as a byte stream.
//!
//! The stream is a sequence of *items* (header, ownership state if any, slots, clients, rows, end),
//! split into *frames*. Each frame has a length and a checksum of its number and content. The end
//! item holds the state hash, which both the exporter and the importer compute.
//!
//! Replicas that have applied the same entries produce identical bytes. Rows outside the logical
//! state (garbage, the delta log and its pages, the expiry index) are omitted.

mod export;
mod import;
pub(crate) mod key_view;
mod state_hash;

pub use export::{Export, SharedView};
pub use import::{Import, SnapshotError};

use kontiki_values::checksum::hash64;
use kontiki_values::encoding::BadBytes;

/// The maximum content length of a frame. A longer row spans several frames.
const FRAME_BYTES_MAX: usize = 256 << 10;
/// The size of a frame header: length and checksum.
const FRAME_HEADER: usize = 4 + 8;

const MAGIC: &[u8; 8] = b"KONTIKIs";

// Item tags. An item is a tag, a length and a body.
const HEADER: u8 = b'H';
const OWNERSHIP: u8 = b'M';
const SLOT: u8 = b'S';
const CLIENT: u8 = b'C';
const ROW: u8 = b'R';
const AUXILIARY: u8 = b'T';
const STAGED: u8 = b'U';
const END: u8 = b'E';

/// Appends a frame.
fn put_frame(out: &mut Vec<u8>, number: u64, content: &[u8]) {
    out.extend_from_slice(&(content.len() as u32).to_be_bytes());
    out.extend_from_slice(&hash64(number, content).to_be_bytes());
    out.extend_from_slice(content);
}

/// Verifies the frame at the start of `bytes` and returns its content, or `None` if it is
/// incomplete.
fn read_frame(bytes: &[u8], number: u64) -> Result<Option<&[u8]>, BadBytes> {
    let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER>() else { return Ok(None) };
    let [a, b, c, d, hash @ ..] = *header;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(BadBytes::new(format!("frame {number} is too long: {length} bytes")));
    }
    let Some(content) = rest.get(..length) else { return Ok(None) };
    if hash64(number, content) != u64::from_be_bytes(hash) {
        return Err(BadBytes::new(format!("checksum mismatch in frame {number}")));
    }
    Ok(Some(content))
}

#[cfg(test)]
mod tests;
