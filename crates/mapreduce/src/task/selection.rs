//! Record selection for map attempts: skipped records and probe ranges.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::Range;
use std::path::PathBuf;

use crate::api::Record;
use crate::error::TaskError;

/// The records to map: all or a range of them, minus the skipped ones.
pub(crate) struct Selection<'a> {
    skip: &'a [u64],
    range: Option<Range<u64>>,
    /// The file that receives skipped records.
    path: PathBuf,
    file: Option<BufWriter<File>>,
    pub(crate) skipped: u64,
}

impl<'a> Selection<'a> {
    /// Selects all records except `skip`, which are written to the file `path`.
    pub(crate) fn all_but(skip: &'a [u64], path: PathBuf) -> Selection<'a> {
        Selection { skip, range: None, path, file: None, skipped: 0 }
    }

    /// Selects the range `range`, except `skip`.
    pub(crate) fn range(range: Range<u64>, skip: &'a [u64]) -> Selection<'a> {
        Selection { skip, range: Some(range), path: PathBuf::new(), file: None, skipped: 0 }
    }

    /// Returns whether every record is selected, in which case no per-record check is needed.
    pub(crate) fn selects_all(&self) -> bool {
        self.skip.is_empty() && self.range.is_none()
    }

    /// Returns whether the selection is limited to a range.
    pub(crate) fn is_range(&self) -> bool {
        self.range.is_some()
    }

    /// Returns whether any of `records` may be selected.
    pub(crate) fn overlaps(&self, records: Range<u64>) -> bool {
        self.range
            .as_ref()
            .is_none_or(|range| range.start < records.end && records.start < range.end)
    }

    /// Returns whether to map record `number`. Outside a probe, a skipped record is counted and
    /// saved.
    pub(crate) fn select(&mut self, number: u64, record: &Record<'_>) -> Result<bool, TaskError> {
        if self.range.as_ref().is_some_and(|range| !range.contains(&number)) {
            return Ok(false);
        }
        if self.skip.binary_search(&number).is_err() {
            return Ok(true);
        }
        if self.range.is_none() {
            self.skipped += 1;
            self.write(record).map_err(|source| TaskError::files("write", &self.path, source))?;
        }
        Ok(false)
    }

    fn write(&mut self, record: &Record<'_>) -> std::io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(BufWriter::new(File::create(&self.path)?)),
        };
        file.write_all(record.bytes)?;
        file.write_all(b"\n")
    }

    /// Flushes the file of skipped records and returns its path, if there were any.
    pub(crate) fn finish(self) -> Result<Option<PathBuf>, TaskError> {
        let Some(mut file) = self.file else { return Ok(None) };
        file.flush().map_err(|source| TaskError::files("write", &self.path, source))?;
        Ok(Some(self.path))
    }
}
