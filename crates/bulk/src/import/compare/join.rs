//! A partitioned hash join of both sides' digests, with one partition in memory at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use anyhow::{Context, Result};
use kontiki_values::hash64;

use crate::digest::Digest;
use crate::import::replication::scratch_file;

const PARTITIONS: u64 = 256;
/// The tag of a record that marks a key as written. The other tags are sides.
const WRITTEN: u64 = 2;

#[derive(Clone, Copy)]
pub(super) enum Side {
    Source,
    Store,
}

/// The partitions' files. A record is six little-endian words and a key.
pub(super) struct Join(Vec<BufWriter<File>>);

impl Join {
    pub(super) fn new(dir: &Path) -> Result<Self> {
        let files = (0..PARTITIONS).map(|_| scratch_file(dir).map(BufWriter::new));
        files.collect::<Result<_>>().map(Self)
    }

    /// Records a side's digest of a key, replacing any earlier one.
    pub(super) fn add(
        &mut self,
        side: Side,
        database: u64,
        key: &[u8],
        digest: Digest,
    ) -> Result<()> {
        let Digest { value, deadlines, first_expiry } = digest;
        self.write([side as u64, database, value, deadlines, first_expiry, key.len() as u64], key)
    }

    /// Marks a key in all databases, which covers the destinations of `MOVE` and `COPY`.
    pub(super) fn mark_written(&mut self, key: &[u8]) -> Result<()> {
        self.write([WRITTEN, 0, 0, 0, 0, key.len() as u64], key)
    }

    fn write(&mut self, words: [u64; 6], key: &[u8]) -> Result<()> {
        let file = &mut self.0[(hash64(0, key) % PARTITIONS) as usize];
        let written = file.write_all(words.map(u64::to_le_bytes).as_flattened());
        written.and_then(|()| file.write_all(key)).context("cannot write to --spool-dir")
    }

    /// Visits each database and key, with its digests by [`Side`], and whether it was written.
    pub(super) fn finish(
        self,
        mut visit: impl FnMut(u64, &[u8], [Option<Digest>; 2], bool),
    ) -> Result<()> {
        for file in self.0 {
            let mut file = BufReader::new(file.into_inner()?);
            file.rewind()?;
            let (mut digests, mut written) = (BTreeMap::new(), BTreeSet::new());
            while !file.fill_buf()?.is_empty() {
                let mut words = [[0; 8]; 6];
                file.read_exact(words.as_flattened_mut())?;
                let [tag, database, value, deadlines, first_expiry, length] =
                    words.map(u64::from_le_bytes);
                let mut key = vec![0; length as usize];
                file.read_exact(&mut key)?;
                if tag == WRITTEN {
                    written.insert(key);
                } else {
                    digests.entry((database, key)).or_insert([None; 2])[tag as usize] =
                        Some(Digest { value, deadlines, first_expiry });
                }
            }
            for ((database, key), sides) in digests {
                visit(database, &key, sides, written.contains(&key));
            }
        }
        Ok(())
    }
}
