//! The key prefix of pages, the extra rows in which a large collection is stored.
//!
//! A page is migrated, checksummed and deleted with its slot, like a key. It therefore has its own
//! key, which encodes the slot, and which clients can neither read nor write.

/// The prefix of page keys: the database marker with an unused database number. It is followed by
/// the slot number.
pub const PAGE_MARK: [u8; 6] = [0xff, b'd', b'b', 0xfe, 0xfd, 0x11];

/// Returns the slot number encoded in a page key, or `None` for any other key.
pub(crate) fn page_slot(key: &[u8]) -> Option<u16> {
    let slot = key.strip_prefix(&PAGE_MARK)?.first_chunk()?;
    Some(u16::from_be_bytes(*slot))
}
