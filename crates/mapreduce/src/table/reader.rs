//! Reading of consecutive tables, such as a task's parts or an archive's members, from batches.

use super::LAYOUT_COUNTER_GROUP;
use super::bad_rows::BadRow;
use super::detection::{HEAD_BYTES, detect};
use super::layout::{Layout, RowShape};
use super::location::TablePart;
use super::origin::Origin;
use super::parser::{PartParser, Projection};
use super::rows::OnRow;
use crate::api::Batch;
use crate::api::counters::Counters;
use crate::error::UserError;

/// The part of a table that is being read.
struct CurrentPart {
    part: TablePart,
    /// The offset of the next expected batch.
    next: u64,
    /// The parser, or `None` while an archive member's head is being collected.
    parser: Option<PartParser>,
    head: Vec<u8>,
}

/// A reader that turns batches into rows.
pub(super) struct TableReader {
    projection: Projection,
    current: Option<CurrentPart>,
    counters: Counters,
    bad_rows: Vec<BadRow>,
    /// Whether rows are parsed only for evidence, so that bad ones do not matter.
    is_lenient: bool,
}

impl TableReader {
    pub(super) fn new(projection: Projection, is_lenient: bool) -> Self {
        let (counters, bad_rows) = Default::default();
        Self { projection, current: None, counters, bad_rows, is_lenient }
    }

    /// Returns whether `batch` continues the current part.
    pub(super) fn continues_with(&self, batch: &Batch<'_>) -> bool {
        let position = (batch.source.number, batch.offset);
        self.current.as_ref().is_some_and(|current| (current.part.file, current.next) == position)
    }

    /// Starts a part of a file with the given layout. The previous part must be finished.
    pub(super) fn start(&mut self, part: TablePart, layout: &Layout) {
        let is_member = layout.shape == RowShape::Archive;
        let parser = (!is_member).then(|| self.parser(&part, layout.clone()));
        self.current = Some(CurrentPart { next: part.start, part, parser, head: Vec::new() });
    }

    fn parser(&self, part: &TablePart, layout: Layout) -> PartParser {
        let new = if self.is_lenient { PartParser::lenient } else { PartParser::new };
        new(part.clone(), layout, &self.projection)
    }

    /// Parses the next whole lines of the current part.
    pub(super) fn feed(&mut self, bytes: &[u8], on_row: &mut dyn OnRow) -> Result<(), UserError> {
        let Some(current) = &mut self.current else { return Ok(()) };
        current.next += bytes.len() as u64;
        let Some(parser) = &mut current.parser else {
            current.head.extend_from_slice(bytes);
            return if current.head.len() >= HEAD_BYTES {
                self.detect_member(on_row)
            } else {
                Ok(())
            };
        };
        parser.feed(bytes, on_row)?;
        self.bad_rows.append(&mut parser.take_bad_rows());
        Ok(())
    }

    /// Detects the layout of an archive member, and parses its head.
    fn detect_member(&mut self, on_row: &mut dyn OnRow) -> Result<(), UserError> {
        let Some(current) = self.current.as_ref().filter(|current| current.parser.is_none()) else {
            return Ok(());
        };
        let origin = Origin::from_name(current.part.name.as_bytes());
        let layout = detect(&current.head, &origin, &self.projection)?;
        if let Some(description) = layout.describe(&self.projection.columns, &self.projection.typed)
        {
            self.counters.add(LAYOUT_COUNTER_GROUP, &description, 1);
        }
        let parser = self.parser(&current.part, layout);
        let Some(current) = &mut self.current else { return Ok(()) };
        current.parser.insert(parser).feed(&std::mem::take(&mut current.head), on_row)
    }

    /// Finishes the current part, if there is one.
    pub(super) fn finish(&mut self, on_row: &mut dyn OnRow) -> Result<(), UserError> {
        self.detect_member(on_row)?;
        if let Some(CurrentPart { parser: Some(parser), .. }) = &mut self.current {
            parser.finish(on_row)?;
            self.counters.add_all(parser.counters());
            self.bad_rows.append(&mut parser.take_bad_rows());
        }
        self.current = None;
        Ok(())
    }

    /// Returns the name of the current table. After an error, it is the table that failed.
    pub(super) fn name(&self) -> &str {
        self.current.as_ref().map_or("", |current| &current.part.name)
    }

    /// Takes the bad rows that were collected since the last call.
    pub(super) fn take_bad_rows(&mut self) -> Vec<BadRow> {
        std::mem::take(&mut self.bad_rows)
    }

    /// Returns the counters of the finished parts.
    pub(super) fn counters(&self) -> &Counters {
        &self.counters
    }
}
