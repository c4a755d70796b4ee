//! Encoded values with a trailing CRC32C, for state that is stored outside a log entry.

use kontiki_types::codec::{DecodeError, Field, from_bytes, to_bytes};

/// Length of the trailing checksum.
const CHECKSUM_BYTES: usize = 4;

/// Encodes like [`to_bytes`], and appends a CRC32C.
pub fn to_checked_bytes(version: u8, value: &impl Field) -> Vec<u8> {
    let mut out = to_bytes(version, value);
    let checksum = crc32c::crc32c(&out);
    out.extend_from_slice(&checksum.to_be_bytes());
    out
}

/// Verifies the trailing checksum, then decodes like [`from_bytes`].
pub fn from_checked_bytes<T: Field>(supported: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    let (content, checksum) =
        bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(DecodeError::Truncated)?;
    if crc32c::crc32c(content) != u32::from_be_bytes(*checksum) {
        return Err(DecodeError::Checksum);
    }
    from_bytes(supported, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_decode_errors() {
        let bytes = to_checked_bytes(3, &7u64);
        assert_eq!(from_checked_bytes::<u64>(3, &bytes), Ok(7));
        let unknown = DecodeError::UnknownVersion { found: 3, known: 4 };
        assert_eq!(from_checked_bytes::<u64>(4, &bytes), Err(unknown));
        let mut damaged = bytes.clone();
        damaged[1] ^= 1;
        assert_eq!(from_checked_bytes::<u64>(3, &damaged), Err(DecodeError::Checksum));
        assert_eq!(from_bytes::<u64>(3, &bytes), Err(DecodeError::Trailing { count: 4 }));
        assert_eq!(from_checked_bytes::<u64>(3, &bytes[..3]), Err(DecodeError::Truncated));
    }
}
