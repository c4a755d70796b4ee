//! Top-N selection in bounded memory: a heap that spills sorted runs, and their merge.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::mem;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::output::Output;
use crate::error::TaskError;

/// The memory of an entry besides its text: its slot in a heap that doubles, and allocator overhead.
const ENTRY_BYTES: usize = 2 * size_of::<RankedEntry>() + 16;

/// A rank, a sequence number and a line in one buffer, and the offset of the line.
type RankedEntry = (Box<[u8]>, usize);

/// The lines with the lowest ranks. Of equal ranks, the earlier line wins.
#[derive(Debug, Default)]
pub(crate) struct Ranking {
    limit: u64,
    /// The best lines since the last spill, with the worst on top.
    heap: BinaryHeap<RankedEntry>,
    heap_bytes: usize,
    sequence: u64,
    /// The scratch file, which is already unlinked, and its former path.
    file: Option<(File, PathBuf)>,
    /// The sorted runs in the scratch file.
    runs: Vec<Range<u64>>,
}

impl Ranking {
    pub(crate) fn new(limit: u64) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Returns whether a line with this rank may be among the best.
    pub(crate) fn admits(&self, rank: &[u8]) -> bool {
        (self.heap.len() as u64) < self.limit
            || self
                .heap
                .peek()
                .is_some_and(|(worst, _)| worst.get(..rank.len()).unwrap_or(worst) > rank)
    }

    /// Adds a line. Ranks compare as bytes, and none may be a prefix of another.
    pub(crate) fn add(
        &mut self,
        rank: &[u8],
        line: &[u8],
        out: &Output<'_>,
    ) -> Result<(), TaskError> {
        if !self.admits(rank) {
            return Ok(());
        }
        self.sequence += 1;
        let bytes = [rank, &self.sequence.to_be_bytes(), line].concat();
        self.heap_bytes += bytes.len() + ENTRY_BYTES;
        let line_start = bytes.len() - line.len();
        self.heap.push((bytes.into(), line_start));
        if self.heap.len() as u64 > self.limit {
            self.heap_bytes -= self.heap.pop().map_or(0, |(bytes, _)| bytes.len() + ENTRY_BYTES);
        }
        match &out.scratch {
            Some((path, bytes_max)) if self.heap_bytes > *bytes_max => {
                self.spill(path).map_err(|error| TaskError::files("write", path, error))
            }
            _ => Ok(()),
        }
    }

    fn spill(&mut self, path: &Path) -> io::Result<()> {
        let scratch = match self.file.take() {
            Some(scratch) => scratch,
            None => {
                let file = File::create_new(path)?;
                fs::remove_file(path)?;
                (file, path.to_owned())
            }
        };
        let mut writer = BufWriter::new(&self.file.insert(scratch).0);
        let start = writer.stream_position()?;
        let mut entries = mem::take(&mut self.heap).into_vec();
        entries.sort_unstable();
        for (bytes, line_start) in entries {
            writer.write_all(
                [bytes.len() as u64, line_start as u64].map(u64::to_le_bytes).as_flattened(),
            )?;
            writer.write_all(&bytes)?;
        }
        writer.flush()?;
        self.runs.push(start..writer.stream_position()?);
        self.heap_bytes = 0;
        Ok(())
    }

    /// Writes the best lines, in order.
    pub(crate) fn finish(&mut self, out: &mut Output<'_>) -> Result<(), TaskError> {
        let mut write =
            |(bytes, start): RankedEntry| out.line(bytes.get(start..).unwrap_or_default());
        if let Some(path) = self.file.as_ref().map(|(_, path)| path.clone()) {
            self.spill(&path).map_err(|error| TaskError::files("write", &path, error))?;
        }
        let Some((file, path)) = &self.file else {
            return mem::take(&mut self.heap).into_sorted_vec().into_iter().try_for_each(write);
        };
        let count = self.runs.len();
        let mut next = |run: usize| -> Result<_, TaskError> {
            let entry = self.runs.get_mut(run).map_or(Ok(None), |range| read_entry(file, range));
            let entry = entry.map_err(|error| TaskError::files("read", path, error))?;
            Ok(entry.map(|entry| Reverse((entry, run))))
        };
        let mut heads = BinaryHeap::new();
        for run in 0..count {
            heads.extend(next(run)?);
        }
        for _ in 0..self.limit {
            let Some(Reverse((entry, run))) = heads.pop() else { break };
            write(entry)?;
            heads.extend(next(run)?);
        }
        Ok(())
    }
}

/// Reads the first entry of a run, and advances the run past it.
fn read_entry(file: &File, run: &mut Range<u64>) -> io::Result<Option<RankedEntry>> {
    if run.is_empty() {
        return Ok(None);
    }
    let mut header = [[0; 8]; 2];
    file.read_exact_at(header.as_flattened_mut(), run.start)?;
    let [length, line_start] = header.map(u64::from_le_bytes);
    run.start += size_of_val(&header) as u64;
    let mut bytes = vec![0; length.min(run.end.saturating_sub(run.start)) as usize];
    file.read_exact_at(&mut bytes, run.start)?;
    run.start += length;
    Ok(Some((bytes.into(), line_start as usize)))
}
