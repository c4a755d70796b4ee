//! References to libraries by digest, which keep their code out of a sharded store's calls.
//!
//! A leader that does not know a digest replies that it is missing, and the gateway repeats the call
//! with the code. Neither form is logged, since only a call's effects are.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::library::Library;
use crate::sha1_hex;

/// The size up to which a library is cheaper to send than to look up.
const INLINE_BYTES_MAX: usize = 256;

/// The size at which the cache is emptied.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// Returns the short form of an encoded library: a nameless one whose code is the digest.
pub fn library_reference(encoded: &Bytes) -> Bytes {
    if encoded.len() <= INLINE_BYTES_MAX {
        return encoded.clone();
    }
    Library { name: Bytes::new(), code: sha1_hex(encoded).into(), functions: Vec::new() }.to_bytes()
}

/// The libraries that a node's leaders have received, by digest.
#[derive(Debug, Default)]
pub struct LibraryCache(Mutex<CachedLibraries>);

#[derive(Debug, Default)]
struct CachedLibraries {
    by_digest: BTreeMap<Bytes, Arc<Library>>,
    bytes: usize,
}

impl LibraryCache {
    /// Returns the library that a call carries or refers to, or else the unknown digest.
    pub(crate) fn resolve(&self, encoded: &Bytes) -> Result<Option<Arc<Library>>, Bytes> {
        // Copied, since a slice would keep the call's whole frame alive.
        let Ok(library) = Library::read(&Bytes::copy_from_slice(encoded)) else { return Ok(None) };
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if library.name.is_empty() {
            return lock().by_digest.get(&library.code).cloned().map(Some).ok_or(library.code);
        }
        let library = Arc::new(library);
        if encoded.len() > INLINE_BYTES_MAX {
            let (digest, mut cache) = (sha1_hex(encoded).into(), lock());
            if cache.bytes > CACHE_BYTES_MAX {
                *cache = CachedLibraries::default();
            }
            if cache.by_digest.insert(digest, Arc::clone(&library)).is_none() {
                cache.bytes += encoded.len();
            }
        }
        Ok(Some(library))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_resolves_only_after_the_same_code() {
        let library = |byte| Library {
            name: "a".into(),
            code: vec![byte; 999].into(),
            functions: Vec::new(),
        };
        let (cache, reference) =
            (LibraryCache::default(), library_reference(&library(1).to_bytes()));
        assert!(reference.len() < 64);
        cache.resolve(&library(2).to_bytes()).unwrap();
        assert!(cache.resolve(&reference).is_err());
        cache.resolve(&library(1).to_bytes()).unwrap();
        assert_eq!(cache.resolve(&reference), Ok(Some(library(1).into())));
        assert_eq!(cache.resolve(&Bytes::new()), Ok(None));
    }
}
