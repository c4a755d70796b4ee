//! A cache of the SHA-1 digests of scripts, for clients that send the source with every call.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::sha1_hex;

/// Capacity of the cache, which is cleared when it is full.
const CACHE_BYTES_MAX: usize = 256 << 10;

/// The memory of an entry apart from its source.
const OVERHEAD_BYTES: usize = 256;

/// Digests by source. The map is ordered, because comparing a source is cheaper than hashing it.
#[derive(Default)]
pub(crate) struct DigestCache {
    digests: BTreeMap<Box<[u8]>, Bytes>,
    bytes: usize,
}

impl DigestCache {
    /// Returns the SHA-1 of `text` in hexadecimal.
    pub(crate) fn sha1(&mut self, text: &[u8]) -> Bytes {
        if let Some(sha1) = self.digests.get(text) {
            return sha1.clone();
        }
        let (sha1, bytes) = (Bytes::from(sha1_hex(text)), text.len() + OVERHEAD_BYTES);
        // One large script must not evict all the others.
        if bytes <= CACHE_BYTES_MAX / 4 {
            if self.bytes + bytes > CACHE_BYTES_MAX {
                *self = Self::default();
            }
            self.bytes += bytes;
            self.digests.insert(text.into(), sha1.clone());
        }
        sha1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_correct_and_bounded() {
        let mut cache = DigestCache::default();
        for length in (20_000..20_030).chain([0, CACHE_BYTES_MAX]) {
            let text = vec![b' '; length];
            assert_eq!(cache.sha1(&text), sha1_hex(&text));
            assert_eq!(cache.sha1(&text), sha1_hex(&text));
            assert!(cache.digests.keys().map(|text| text.len()).sum::<usize>() <= CACHE_BYTES_MAX);
        }
    }
}
