//! The set difference behind `--mirror`, as a partitioned (Grace) hash join.
//!
//! Both sides' keys are spread over partitions that spill to temporary files, so only one partition
//! has to fit in memory.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, Read, Seek, Write};

use bytes::{Buf, Bytes};
use tempfile::SpooledTempFile;

const PARTITIONS: usize = 64;

/// The size at which a partition moves from memory to a file.
const SPILL_BYTES: usize = 512 << 10;

/// The origin of a key.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    Source,
    Target,
}

/// The keys of the source and of the target.
pub(crate) struct KeyDifference {
    /// Records of a side (1 byte), a length (4 bytes) and a key.
    partitions: Vec<BufWriter<SpooledTempFile>>,
    hasher: RandomState,
}

impl KeyDifference {
    pub(crate) fn new() -> Self {
        let partitions = (0..PARTITIONS).map(|_| BufWriter::new(SpooledTempFile::new(SPILL_BYTES)));
        Self { partitions: partitions.collect(), hasher: RandomState::new() }
    }

    /// Adds a key.
    pub(crate) fn add(&mut self, side: Side, key: &[u8]) -> io::Result<()> {
        let partition = &mut self.partitions[self.hasher.hash_one(key) as usize % PARTITIONS];
        partition.write_all(&[side as u8])?;
        partition.write_all(&(key.len() as u32).to_be_bytes())?;
        partition.write_all(key)
    }

    /// Returns the next partition's keys that only the target has, or `None` after the last one.
    pub(crate) fn next_surplus(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        let Some(partition) = self.partitions.pop() else { return Ok(None) };
        let (mut file, mut records) = (partition.into_inner()?, Vec::new());
        file.rewind()?;
        file.read_to_end(&mut records)?;
        let (mut rest, mut source, mut surplus) = (&records[..], HashSet::new(), Vec::new());
        while !rest.is_empty() {
            let (side, length) = (rest.try_get_u8()?, rest.try_get_u32()? as usize);
            let key = rest.split_off(..length).ok_or(io::ErrorKind::UnexpectedEof)?;
            if side == Side::Source as u8 {
                source.insert(key);
            } else {
                surplus.push(key);
            }
        }
        // A scan may return a key twice.
        surplus.retain(|key| source.insert(key));
        Ok(Some(surplus.into_iter().map(Bytes::copy_from_slice).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_surplus_in_memory_and_in_files() {
        let key = |n: u8| Bytes::from(vec![n; if n % 20 == 1 { SPILL_BYTES } else { n.into() }]);
        let mut keys = KeyDifference::new();
        (50..200).for_each(|n| keys.add(Side::Source, &key(n)).unwrap());
        (0..150).for_each(|n| keys.add(Side::Target, &key(n)).unwrap());
        assert!(keys.partitions.iter().any(|partition| partition.get_ref().is_rolled()));
        let mut surplus: Vec<_> =
            std::iter::from_fn(|| keys.next_surplus().unwrap()).flatten().collect();
        surplus.sort();
        assert!(surplus.into_iter().eq((0..50).map(key)));
    }
}
