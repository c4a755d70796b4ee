//! The keys of collection pages.

use kontiki_types::{PAGE_MARK, Slot};

/// The key of a large collection's page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageKey {
    /// The collection's slot.
    pub slot: Slot,
    /// The collection's generation, which is unique within the slot.
    pub generation: u64,
    /// The page number within the collection.
    pub page: u64,
}

impl PageKey {
    /// The length of an encoded page key.
    const BYTES: usize = PAGE_MARK.len() + 2 + 8 + 8;

    /// Encodes the key in its stored form.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut key = [0; Self::BYTES];
        key[..6].copy_from_slice(&PAGE_MARK);
        key[6..8].copy_from_slice(&self.slot.get().to_be_bytes());
        key[8..16].copy_from_slice(&self.generation.to_be_bytes());
        key[16..].copy_from_slice(&self.page.to_be_bytes());
        key
    }

    /// Returns whether `key` has the page prefix.
    pub fn is_page_key(key: &[u8]) -> bool {
        key.starts_with(&PAGE_MARK)
    }

    /// Decodes a page key. Returns `None` for any other key.
    pub fn read(key: &[u8]) -> Option<Self> {
        let rest = key.strip_prefix(&PAGE_MARK)?;
        let (slot, rest) = rest.split_first_chunk()?;
        let (generation, page) = rest.split_first_chunk()?;
        Some(Self {
            slot: Slot::new(u16::from_be_bytes(*slot))?,
            generation: u64::from_be_bytes(*generation),
            page: u64::from_be_bytes(page.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_key_hashes_to_its_slot() {
        // The slot must not depend on the other bytes, even if they look like a hash tag.
        for generation in [0, u64::from_be_bytes(*b"{tag}k{}"), u64::MAX] {
            for slot in [Slot::default(), Slot::of(b"key"), Slot::LAST] {
                let page = PageKey { slot, generation, page: generation / 3 };
                let key = page.to_bytes();
                assert_eq!(PageKey::read(&key), Some(page));
                assert_eq!(Slot::of(&key), slot);
                assert!(PageKey::is_page_key(&key));
                assert_eq!(PageKey::read(&key[..PageKey::BYTES - 1]), None);
            }
        }
        assert!(!PageKey::is_page_key(b"key"));
    }
}
