//! Deduplication of unread output.
//!
//! Many clients often wait for the same large value or message. Each reply may have been read from
//! disk or forwarded separately, so chunks are matched by content.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use kontiki_kv::hash64;

use super::memory::{Charge, ClientMemory, Purpose};

/// The length of the samples that make up a fingerprint.
const SAMPLE_BYTES: usize = 512;

/// The chunks that clients have not read yet.
pub(crate) struct SharedChunks {
    memory: Arc<ClientMemory>,
    by_fingerprint: Mutex<BTreeMap<u64, Weak<Chunk>>>,
}

struct Chunk {
    bytes: Bytes,
    fingerprint: u64,
    table: Arc<SharedChunks>,
    _charge: Charge,
}

struct Handle(Arc<Chunk>);

impl SharedChunks {
    pub(crate) fn new(memory: Arc<ClientMemory>) -> Arc<Self> {
        Arc::new(Self { memory, by_fingerprint: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<Chunk>>> {
        self.by_fingerprint.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an equal buffer, which is charged once for all its holders.
    pub(crate) fn share(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let samples = bytes.chunks(SAMPLE_BYTES).step_by(bytes.len() / SAMPLE_BYTES / 8 + 1);
        let fingerprint = samples.fold(bytes.len() as u64, hash64);
        let known = self.lock().get(&fingerprint).and_then(Weak::upgrade);
        let chunk = known.filter(|known| known.bytes == bytes).unwrap_or_else(|| {
            let mut charge = self.memory.charge(Purpose::Output);
            charge.set(bytes.len());
            let chunk =
                Arc::new(Chunk { bytes, fingerprint, table: Arc::clone(self), _charge: charge });
            self.lock().insert(fingerprint, Arc::downgrade(&chunk));
            chunk
        });
        Bytes::from_owner(Handle(chunk))
    }
}

impl AsRef<[u8]> for Handle {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table.get(&self.fingerprint).is_some_and(|chunk| chunk.strong_count() == 0) {
            table.remove(&self.fingerprint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_chunks_are_shared() {
        let chunks = SharedChunks::new(ClientMemory::new(150_000));
        let mut bytes = vec![1; 100_000];
        let equal = [(); 3].map(|()| chunks.share(bytes.clone().into()));
        assert!(!chunks.memory.is_overloaded());
        bytes[SAMPLE_BYTES] = 2;
        let other = chunks.share(bytes.clone().into());
        assert!(other == bytes && chunks.memory.is_overloaded());
        drop((equal, other));
        assert!(chunks.lock().is_empty() && chunks.memory.admits_anonymous_request());
    }
}
