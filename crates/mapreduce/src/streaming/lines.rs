//! Mapper input for streaming jobs: the lines of a file, or the rows of a table.

use std::io::Write as _;

use super::Streaming;
use crate::api::Batch;
use crate::error::TaskError;
use crate::input::{BatchReader, InputFiles, Part};
use crate::table::{PartLines, RowFormat};
use crate::task::{Attempt, Counters, Monitor, open_part};

/// The variable that makes mappers read table rows. Its value is a [`RowFormat`] as JSON.
pub const ROWS: &str = "kontiki_rows";

/// The variable that makes mappers read each line's byte offset and a tab before it, when it is
/// `true`. Hadoop passes the offset for all input formats except `TextInputFormat`.
pub const LINE_OFFSETS: &str = "kontiki_line_offsets";

/// The line source for one part.
pub(super) enum LineSource<'a> {
    File(Box<BatchReader<'a>>),
    /// The lines of a file after their offsets, and the buffer for a batch of them.
    WithOffsets(Box<BatchReader<'a>>, Vec<u8>),
    Table(Box<PartLines<'a>>),
}

impl LineSource<'_> {
    /// Returns the next batch of lines, or `None` at the end.
    pub(super) fn next_batch(&mut self) -> Result<Option<Batch<'_>>, TaskError> {
        match self {
            LineSource::File(reader) => reader.next_batch(),
            LineSource::WithOffsets(reader, lines) => {
                let Some(batch) = reader.next_batch()? else { return Ok(None) };
                lines.clear();
                for record in batch.records() {
                    // Writing to a `Vec` cannot fail.
                    let _ = write!(lines, "{}\t", record.offset);
                    lines.extend_from_slice(record.bytes);
                    lines.push(b'\n');
                }
                Ok(Some(Batch { bytes: lines, ..batch }))
            }
            LineSource::Table(rows) => rows.next_batch(),
        }
    }

    /// Returns the counts of the table's lines that were not rows.
    pub(super) fn counters(&self) -> Counters {
        match self {
            LineSource::File(_) | LineSource::WithOffsets(..) => Counters::default(),
            LineSource::Table(rows) => rows.counters().clone(),
        }
    }
}

impl Streaming {
    /// Returns the row format, if mappers read table rows.
    fn row_format(&self) -> Result<Option<RowFormat>, TaskError> {
        let variables = &self.commands.environment;
        let Some((_, value)) = variables.iter().find(|(name, _)| name == ROWS) else {
            return Ok(None);
        };
        let rows = serde_json::from_str(value);
        rows.map(Some).map_err(|error| TaskError::Unfit(format!("the variable {ROWS}: {error}")))
    }

    pub(super) fn open<'a>(
        &self,
        part: &'a Part,
        task: u32,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<LineSource<'a>, TaskError> {
        let Some(rows) = self.row_format()? else {
            let lines = Box::new(open_part(part, task, attempt, monitor)?);
            return Ok(match self.is_set(LINE_OFFSETS) {
                true => LineSource::WithOffsets(lines, Vec::new()),
                false => LineSource::File(lines),
            });
        };
        let (default_files, limit) = (InputFiles::default(), attempt.record_bytes_max());
        let files = monitor.input_files().unwrap_or(&default_files);
        rows.open(files, part, task, limit).map(|rows| LineSource::Table(Box::new(rows)))
    }
}
