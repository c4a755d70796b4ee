//! The aggregation mapper, which turns each row into a group key and a tally.

use super::evidence::{Evidence, ExampleCell};
use super::location::RowLocation;
use super::mapper::MapRow;
use super::number::{Cell, ImpliedMark, Number, read};
use super::rows::TableRow;
use super::tally::Tally;
use super::{Function, Mark, NOT_UTF8, Question, composed};
use crate::api::Emit;
use crate::error::UserError;

/// The tag of keys that carry evidence. It is followed by the target reduce task's number.
pub(super) const EVIDENCE: u8 = 0;
/// The tag of group keys. It is followed by the group's cells, each with a terminator.
pub(super) const GROUP: u8 = 1;
/// The cell terminator in a key. It sorts before any continuation of the cell.
pub(super) const CELL_END: [u8; 2] = [0, 1];
/// The escape sequence for a zero byte in a cell.
const ZERO: [u8; 2] = [0, 2];

/// The row mapper of an aggregation job.
pub(super) struct Groups {
    question: Question,
    decimal: Option<Mark>,
    reduces: u32,
    evidence: Evidence,
    key: Vec<u8>,
}

impl Groups {
    pub(super) fn new(query: Question, decimal: Option<Mark>, reduces: u32) -> Groups {
        Groups { question: query, decimal, reduces, evidence: Evidence::default(), key: Vec::new() }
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
            Some(cell) => match read(cell) {
                Cell::Nothing => Tally::nothing(),
                // `count` accepts any non-null value.
                _ if self.question.function == Function::Count => Tally::one(),
                Cell::Number(number) => Tally::of(self.decided(number, cell, location)?),
                Cell::Other(reason) => return Err(self.no_number(cell, reason, location)),
            },
        };
        out.emit(&self.key, &tally.store());
        Ok(())
    }

    fn no_number(&self, cell: &[u8], reason: &str, location: &RowLocation<'_>) -> UserError {
        let column = self.question.of.as_deref().unwrap_or_default();
        let reason = if reason.is_empty() { "is not a number" } else { reason };
        location.error(&format!("`{}` in column `{column}` {reason}", shown(cell)))
    }

    /// Checks a number against the configured decimal separator or, if there is none, records the
    /// cell as evidence.
    #[inline]
    fn decided(
        &mut self,
        number: Number,
        cell: &[u8],
        location: &RowLocation<'_>,
    ) -> Result<Number, UserError> {
        let Some(implied) = number.tells else { return Ok(number) };
        match (self.decimal, implied) {
            (Some(Mark::Point), ImpliedMark::Comma) => {
                Err(self.no_number(cell, "has a decimal comma", location))
            }
            (Some(Mark::Comma), ImpliedMark::Point) => {
                Err(self.no_number(cell, "has a decimal point", location))
            }
            (Some(_), _) => Ok(number),
            (None, _) => {
                if !self.evidence.has(implied) {
                    let order = (location.file, location.start, location.line());
                    let text =
                        format!("`{}` in {}, {}", shown(cell), location.name, location.named());
                    self.evidence.add(implied, ExampleCell { order, text });
                }
                Ok(number)
            }
        }
    }

    /// Broadcasts the evidence to all reducers.
    fn emit_evidence<E: Emit>(&mut self, out: &mut E) {
        if self.question.by.is_empty() {
            // An ungrouped query has a result even if there are no rows.
            out.emit(&[GROUP], &Tally::nothing().store());
        }
        if self.evidence.is_empty() {
            return;
        }
        let evidence = self.evidence.store();
        for reduce in 0..self.reduces.max(1) {
            let mut key = vec![EVIDENCE];
            key.extend_from_slice(&reduce.to_be_bytes());
            out.emit(&key, &evidence);
        }
    }
}

impl MapRow for Groups {
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError> {
        self.key.clear();
        self.key.push(GROUP);
        let groups = self.question.by.len();
        for column in 0..groups {
            add_cell(&mut self.key, row.cell(column)?).map_err(|reason| row.error(reason))?;
        }
        let number = match &self.question.of {
            Some(_) => Some(row.cell(groups)?),
            None => None,
        };
        self.emit(number, row.place, out)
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
        for byte in composed(text).bytes() {
            match byte {
                0 => key.extend_from_slice(&ZERO),
                byte => key.push(byte),
            }
        }
    }
    key.extend_from_slice(&CELL_END);
    Ok(())
}

/// Escapes and truncates a cell for an error message.
fn shown(cell: &[u8]) -> String {
    const SHOWN: usize = 40;
    let text = String::from_utf8_lossy(cell);
    let mut preview: String = text.chars().take(SHOWN).flat_map(char::escape_debug).collect();
    if text.chars().count() > SHOWN {
        preview.push_str("...");
    }
    preview
}
