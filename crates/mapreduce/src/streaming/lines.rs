//! Mapper input for streaming jobs: the lines of a file, or the rows of a table.

use super::Streaming;
use crate::api::Batch;
use crate::error::TaskError;
use crate::input::{BatchReader, InputFiles, Part};
use crate::table::{PartLines, RowLines};
use crate::task::{Attempt, Monitor, open_part};

/// The variable that makes mappers read table rows. Its value is a [`RowLines`] as JSON.
pub const ROWS: &str = "kontiki_rows";

/// The line source for one part.
pub(super) enum LineSource<'a> {
    File(Box<BatchReader<'a>>),
    Table(Box<PartLines<'a>>),
}

impl LineSource<'_> {
    /// Returns the next batch of lines, or `None` at the end.
    pub(super) fn next_batch(&mut self) -> Result<Option<Batch<'_>>, TaskError> {
        match self {
            LineSource::File(reader) => reader.next_batch(),
            LineSource::Table(rows) => rows.next_batch(),
        }
    }
}

impl Streaming {
    /// Returns the row format, if mappers read table rows.
    fn row_format(&self) -> Result<Option<RowLines>, TaskError> {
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
            return open_part(part, task, attempt, monitor)
                .map(|lines| LineSource::File(Box::new(lines)));
        };
        let (default_files, limit) = (InputFiles::default(), attempt.record_bytes_max());
        let files = monitor.input_files().unwrap_or(&default_files);
        rows.open(files, part, task, limit).map(|rows| LineSource::Table(Box::new(rows)))
    }
}
