//! Deduplication of unread output.
//!
//! Many clients often wait for the same large value or message. Each reply may have been read from
//! disk or forwarded separately, so chunks are matched by content.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use kontiki_values::hash64;

use super::memory::ClientMemory;
use super::memory_pool::Purpose;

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
            self.memory.update(|pool| pool.charge(Purpose::Output, 0, bytes.len()));
            let chunk = Arc::new(Chunk { bytes, fingerprint, table: Arc::clone(self) });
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
        self.table.memory.update(|pool| pool.charge(Purpose::Output, self.bytes.len(), 0));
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
        let chunks = SharedChunks::new(ClientMemory::new(600_000, 150_000));
        let is_low = || chunks.memory.pool().admits_anonymous();
        let mut bytes = vec![1; 100_000];
        let equal = [(); 3].map(|()| chunks.share(bytes.clone().into()));
        assert!(is_low());
        bytes[SAMPLE_BYTES] = 2;
        let other = chunks.share(bytes.clone().into());
        assert!(other == bytes && !is_low());
        drop((equal, other));
        assert!(chunks.lock().is_empty() && is_low());
    }
}
