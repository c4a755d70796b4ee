//! The aggregation mapper, which turns each row into a group key and a tally.

use super::evidence::{Evidence, ExampleCell};
use super::location::RowLocation;
use super::mapper::MapRow;
use super::number::{Cell, ImpliedMark, Number, parse_cell};
use super::rows::TableRow;
use super::tally::Tally;
use super::{DecimalMark, Function, NOT_UTF8, Query, to_nfc};
use crate::api::Emit;
use crate::error::UserError;

/// The tag of keys that carry evidence. It is followed by the target reduce task's number.
pub(super) const EVIDENCE_TAG: u8 = 0;
/// The tag of group keys. It is followed by the group's cells, each with a terminator.
pub(super) const GROUP_TAG: u8 = 1;
/// The cell terminator in a key. It sorts before any continuation of the cell.
pub(super) const CELL_END: [u8; 2] = [0, 1];
/// The escape sequence for a zero byte in a cell.
const ESCAPED_ZERO: [u8; 2] = [0, 2];

/// The row mapper of an aggregation job.
pub(super) struct GroupMapper {
    query: Query,
    decimal: Option<DecimalMark>,
    reduces: u32,
    evidence: Evidence,
    key: Vec<u8>,
}

impl GroupMapper {
    pub(super) fn new(query: Query, decimal: Option<DecimalMark>, reduces: u32) -> GroupMapper {
        GroupMapper { query, decimal, reduces, evidence: Evidence::default(), key: Vec::new() }
    }

    /// Emits the tally of `number` under the group key in `self.key`.
    fn emit<E: Emit>(
        &mut self,
        number: Option<&[u8]>,
        location: &RowLocation<'_>,
        out: &mut E,
    ) -> Result<(), UserError> {
        let tally = match number {
            None => Tally::one(),
            Some(cell) => match parse_cell(cell) {
                Cell::Null => Tally::empty(),
                // `count` accepts any non-null value.
                _ if self.query.function == Function::Count => Tally::one(),
                Cell::Number(number) => {
                    Tally::from_number(self.check_separator(number, cell, location)?)
                }
                Cell::Other(reason) => return Err(self.not_a_number(cell, reason, location)),
            },
        };
        out.emit(&self.key, &tally.encode());
        Ok(())
    }

    fn not_a_number(&self, cell: &[u8], reason: &str, location: &RowLocation<'_>) -> UserError {
        let column = self.query.of.as_deref().unwrap_or_default();
        let reason = if reason.is_empty() { "is not a number" } else { reason };
        location.error(&format!("`{}` in column `{column}` {reason}", preview_cell(cell)))
    }

    /// Checks a number against the configured decimal separator or, if there is none, records the
    /// cell as evidence.
    #[inline]
    fn check_separator(
        &mut self,
        number: Number,
        cell: &[u8],
        location: &RowLocation<'_>,
    ) -> Result<Number, UserError> {
        let Some(implied) = number.implied else { return Ok(number) };
        match (self.decimal, implied) {
            (Some(DecimalMark::Point), ImpliedMark::Comma) => {
                Err(self.not_a_number(cell, "has a decimal comma", location))
            }
            (Some(DecimalMark::Comma), ImpliedMark::Point) => {
                Err(self.not_a_number(cell, "has a decimal point", location))
            }
            (Some(_), _) => Ok(number),
            (None, _) => {
                if !self.evidence.has(implied) {
                    let order = (location.file, location.start, location.line());
                    let text = format!(
                        "`{}` in {}, {}",
                        preview_cell(cell),
                        location.name,
                        location.describe()
                    );
                    self.evidence.add(implied, ExampleCell { order, text });
                }
                Ok(number)
            }
        }
    }

    /// Broadcasts the evidence to all reducers.
    fn emit_evidence<E: Emit>(&mut self, out: &mut E) {
        if self.query.by.is_empty() {
            // An ungrouped query has a result even if there are no rows.
            out.emit(&[GROUP_TAG], &Tally::empty().encode());
        }
        if self.evidence.is_empty() {
            return;
        }
        let evidence = self.evidence.encode();
        for reduce in 0..self.reduces.max(1) {
            let mut key = vec![EVIDENCE_TAG];
            key.extend_from_slice(&reduce.to_be_bytes());
            out.emit(&key, &evidence);
        }
    }
}

impl MapRow for GroupMapper {
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError> {
        self.key.clear();
        self.key.push(GROUP_TAG);
        let groups = self.query.by.len();
        for column in 0..groups {
            add_cell(&mut self.key, row.cell(column)?).map_err(|reason| row.error(reason))?;
        }
        let number = match &self.query.of {
            Some(_) => Some(row.cell(groups)?),
            None => None,
        };
        self.emit(number, row.location, out)
    }

    fn finish<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        self.emit_evidence(out);
        Ok(())
    }
}

/// Appends a normalized, escaped and terminated cell to a group key.
#[inline]
fn add_cell(key: &mut Vec<u8>, cell: &[u8]) -> Result<(), &'static str> {
    if cell.is_ascii() && !cell.contains(&0) {
        key.extend_from_slice(cell);
    } else {
        let text = std::str::from_utf8(cell).map_err(|_| NOT_UTF8)?;
        for byte in to_nfc(text).bytes() {
            match byte {
                0 => key.extend_from_slice(&ESCAPED_ZERO),
                byte => key.push(byte),
            }
        }
    }
    key.extend_from_slice(&CELL_END);
    Ok(())
}

/// Escapes and truncates a cell for an error message.
fn preview_cell(cell: &[u8]) -> String {
    const CHARS_MAX: usize = 40;
    let text = String::from_utf8_lossy(cell);
    let mut preview: String = text.chars().take(CHARS_MAX).flat_map(char::escape_debug).collect();
    if text.chars().count() > CHARS_MAX {
        preview.push_str("...");
    }
    preview
}
