//! The aggregation mapper, which turns each row into a group key and tallies.

use std::ops::Range;
use std::sync::Arc;

use super::batches::BatchMapper;
use super::keys::{BAD_ROWS_KEY, GROUP_TAG, add_cell};
use super::query::{Aggregate, Aggregation, Function};
use super::rescan::Rescanner;
use super::tally::{GroupTally, Value};
use crate::api::{Emit, Pairs};
use crate::error::UserError;
use crate::table::bad_rows::BadRowFile;
use crate::table::cells::date::{Date, parse_any_date, parse_date, parse_short_date, year_first};
use crate::table::cells::decimal::Decimal;
use crate::table::cells::evidence::ColumnEvidence;
use crate::table::cells::number::{Number, parse_number, separator_in};
use crate::table::cells::values::{Field, natural_type};
use crate::table::columns::ColumnBatch;
use crate::table::conventions::has_mixed_dates;
use crate::table::mapper::MapRow;
use crate::table::options::{DateOrder, DecimalMark, ReadOptions, ValueType};
use crate::table::rows::TableRow;
use crate::table::tables::Tables;
use crate::table::{BAD_ROWS_COUNTER, COUNTER_GROUP, NOT_UTF8, to_nfc};

/// The hint for cells such as `$5` or `5 Jan`.
const CONVERT_HINT: &str = "hint: convert the column to plain numbers, or to dates such as \
                            2025-01-31. --type text suits only names and codes: it puts 10 before 9";

const SHORT_YEAR: &str = "looks like a date with a two-digit year\nhint: pass `--dates dmy` or \
                          `--dates mdy` if the year comes last, and is between 1969 and 2068";

const NULL_OR_TEXT: &str =
    "may be null or text\nhint: pass it to --null if it is null, or else pass --null ''";

/// The row mapper of an aggregation job.
pub(super) struct GroupMapper<'a> {
    aggregation: &'a Aggregation,
    values: ValueParser<'a>,
    bad_rows: Arc<BadRowFile>,
    nulls: i64,
    batches: Option<BatchMapper<'a>>,
    /// The pairs of the latest rows.
    pairs: Pairs,
    /// The key suffixes of the row's distinct values.
    distinct: Vec<Vec<u8>>,
}

impl<'a> GroupMapper<'a> {
    pub(super) fn new(
        aggregation: &'a Aggregation,
        tables: &'a Tables,
        rescanner: Rescanner<'a>,
        bad_rows: Arc<BadRowFile>,
    ) -> Self {
        let (pairs, distinct) = Default::default();
        let options = &tables.projection.options;
        let mixed_dates = (0..tables.projection.columns.len())
            .filter(|column| has_mixed_dates(&tables.layouts, *column, options))
            .collect();
        let values = ValueParser { options, rescanner, mixed_dates };
        let batches = BatchMapper::new(aggregation, options);
        Self { aggregation, values, bad_rows, nulls: 0, batches, pairs, distinct }
    }

    /// Appends a row's key and tallies. Returns the offset of the tallies, and the number of nulls.
    fn write_pair(&mut self, row: &TableRow<'_>) -> Result<(usize, i64), UserError> {
        let bytes = &mut self.pairs.bytes;
        bytes.push(GROUP_TAG);
        for column in 0..self.aggregation.by.len() {
            add_cell(bytes, row.cell(column)?).map_err(|reason| row.error(reason))?;
        }
        let (tallies, mut nulls) = (bytes.len(), 0);
        for (number, (aggregate, column)) in self.aggregation.with_indexes().enumerate() {
            let tally = match aggregate {
                Aggregate::Rows => Some(GroupTally::one(Value::None)),
                Aggregate::Of(Function::Count, name) | Aggregate::Distinct(name)
                    if self.values.is_uncounted(row, column, name)? =>
                {
                    None
                }
                Aggregate::Of(Function::Count, _) => Some(GroupTally::one(Value::None)),
                Aggregate::Distinct(_) => {
                    let mut suffix = (number as u32).to_be_bytes().to_vec();
                    add_cell(&mut suffix, row.cell(column)?).map_err(|reason| row.error(reason))?;
                    self.distinct.push(suffix);
                    Some(GroupTally::default())
                }
                Aggregate::Of(function, name) => {
                    let field = row.field(column)?;
                    let value = self.values.parse(row, column, field, *function);
                    value
                        .map_err(|reason| bad_value(row, field, name, &reason))?
                        .map(GroupTally::one)
                }
            };
            nulls += i64::from(tally.is_none());
            tally.unwrap_or_default().encode(bytes);
        }
        Ok((tallies, nulls))
    }

    fn emit_if_full(&mut self, out: &mut impl Emit) {
        if self.pairs.is_full() {
            out.emit_all(&self.pairs);
            self.pairs.clear();
        }
    }

    /// Adds a pair for each distinct value of the row whose group is at `key`.
    fn write_distinct(&mut self, key: Range<usize>) {
        for suffix in self.distinct.drain(..) {
            let start = self.pairs.bytes.len();
            self.pairs.bytes.extend_from_within(key.clone());
            self.pairs.bytes.extend_from_slice(&suffix);
            self.pairs.end_pair(start, self.pairs.bytes.len());
        }
    }
}

impl MapRow for GroupMapper<'_> {
    /// Emits nothing unless the whole row is valid, since a bad row may be set aside.
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError> {
        let key = self.pairs.bytes.len();
        let (tallies, nulls) = self.write_pair(row).inspect_err(|_| {
            self.pairs.bytes.truncate(key);
            self.distinct.clear();
        })?;
        self.nulls += nulls;
        self.pairs.end_pair(key, tallies);
        if !self.distinct.is_empty() {
            self.write_distinct(key..tallies);
        }
        self.emit_if_full(out);
        Ok(())
    }

    fn takes_columns(&self) -> bool {
        self.batches.is_some()
    }

    fn map_columns<E: Emit>(&mut self, batch: &ColumnBatch<'_>, out: &mut E) -> u64 {
        let Some(batches) = &mut self.batches else { return 0 };
        let (rows, nulls) = batches.map(batch, &mut self.pairs, out);
        self.nulls += i64::from(nulls);
        self.emit_if_full(out);
        rows
    }

    fn finish<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        out.emit_all(&std::mem::take(&mut self.pairs));
        self.batches.iter_mut().for_each(|batches| batches.finish(out));
        if self.aggregation.by.is_empty() {
            // An ungrouped query has a result even if there are no rows.
            let mut tallies = Vec::new();
            self.aggregation
                .aggregates
                .iter()
                .for_each(|_| GroupTally::default().encode(&mut tallies));
            out.emit(&[GROUP_TAG], &tallies);
        }
        if self.nulls > 0 {
            out.count(COUNTER_GROUP, "null values ignored", self.nulls);
        }
        let count = self.bad_rows.count();
        if count > 0 {
            // A reducer checks the limit for the whole job.
            let mut tally = Vec::new();
            GroupTally { count, value: Value::None }.encode(&mut tally);
            out.emit(BAD_ROWS_KEY, &tally);
            out.count(COUNTER_GROUP, BAD_ROWS_COUNTER, count.cast_signed());
        }
        Ok(())
    }
}

#[cold]
fn bad_value(row: &TableRow<'_>, field: Field<'_>, column: &str, reason: &str) -> UserError {
    const CHARS_MAX: usize = 40;
    let text = String::from_utf8_lossy(field.text());
    let preview: String = text.chars().take(CHARS_MAX).flat_map(char::escape_debug).collect();
    let more = if text.chars().count() > CHARS_MAX { "..." } else { "" };
    row.error(&format!("`{preview}{more}` in column `{column}` {reason}"))
}

/// A parser of cells that applies the options and the evidence of each cell's table.
struct ValueParser<'a> {
    options: &'a ReadOptions,
    rescanner: Rescanner<'a>,
    /// The columns in which the tables disagree on the order of day and month.
    mixed_dates: Vec<usize>,
}

impl ValueParser<'_> {
    /// Returns whether a cell is null for `count` and `distinct`, which take columns of any type.
    #[inline]
    fn is_uncounted(
        &self,
        row: &TableRow<'_>,
        column: usize,
        name: &str,
    ) -> Result<bool, UserError> {
        let field = row.field(column)?;
        if !field.is_missing(self.options) {
            return Ok(false);
        }
        let is_numeric = row.layout.evidence.get(column).and_then(|evidence| evidence.is_numeric);
        if is_numeric == Some(true) {
            return Ok(true);
        }
        match self.is_null_among_text(row, column, field) {
            // Quotes only tell text from null if the column is known to hold text.
            Ok(false)
                if is_numeric.is_none() && field.is_null(self.options) && row.is_quoted(column) =>
            {
                Err(NULL_OR_TEXT)
            }
            result => result,
        }
        .map_err(|reason| bad_value(row, field, name, reason))
    }

    #[inline]
    fn is_null_among_text(
        &self,
        row: &TableRow<'_>,
        column: usize,
        field: Field<'_>,
    ) -> Result<bool, &'static str> {
        let is_null = field.is_null(self.options);
        if !is_null || field.text().is_empty() || self.options.nulls.is_some() {
            return Ok(is_null);
        }
        match row.layout.cells() {
            Some(cells) if cells.is_words() => Ok(false),
            // An aggregation copies its groups without their quotes.
            Some(cells) if cells.is_job_output => Err(NULL_OR_TEXT),
            _ => Ok(!row.is_quoted(column)),
        }
    }

    /// Parses a field. Returns `None` if it is null, and a phrase about the cell if it is invalid.
    #[inline]
    fn parse(
        &mut self,
        row: &TableRow<'_>,
        column: usize,
        field: Field<'_>,
        function: Function,
    ) -> Result<Option<Value>, String> {
        let evidence = row.layout.evidence.get(column).copied().unwrap_or_default();
        let value_type = match function {
            Function::Minimum | Function::Maximum => {
                self.options.value_type.or(evidence.value_type)
            }
            _ => Some(ValueType::Number),
        };
        let (verbatim, field) = (field, field.trimmed());
        let is_null = match value_type {
            Some(ValueType::Text) => self.is_null_among_text(row, column, verbatim)?,
            _ => field.is_missing(self.options),
        };
        if is_null {
            return Ok(None);
        }
        let text = field.text();
        Ok(Some(match value_type.or_else(|| natural_type(text)) {
            Some(ValueType::Number) => Value::Number(self.number(row, column, field, evidence)?),
            Some(ValueType::Date) => self.date(row, column, text, evidence)?,
            Some(ValueType::Text) => {
                // The table's first rows had only words.
                if self.options.value_type.is_none() && parse_number(text).is_ok() {
                    return Err(
                        "is a number among text\nhint: pass --type number or --type text".into()
                    );
                }
                let text = std::str::from_utf8(verbatim.text())
                    .map_err(|_| format!("is invalid: {NOT_UTF8}"))?;
                Value::Text(to_nfc(text).as_bytes().to_vec())
            }
            None if parse_any_date(text).or(parse_short_date(text)).is_some() => {
                self.date(row, column, text, evidence)?
            }
            None => {
                let reason = parse_number(text).err().unwrap_or_default();
                return Err(format!("{reason}\n{CONVERT_HINT}"));
            }
        }))
    }

    #[inline]
    fn number(
        &mut self,
        row: &TableRow<'_>,
        column: usize,
        field: Field<'_>,
        evidence: ColumnEvidence,
    ) -> Result<Decimal, String> {
        let mark = match field {
            Field::JsonLiteral(_) => Some(DecimalMark::Point),
            // Beside the option, a column only has a mark if a schema recorded it.
            _ => evidence.mark.or(self.options.basic.decimal),
        };
        match (parse_number(field.text())?, mark.or(evidence.assumed_mark())) {
            (Number::Certain(_, Some(implied)), Some(expected)) if implied != expected => {
                let (found, others) = match implied {
                    DecimalMark::Comma => ("comma", "points"),
                    DecimalMark::Point => ("point", "commas"),
                };
                Err(format!(
                    "has a decimal {found}, but the column has decimal {others} (--decimal)"
                ))
            }
            (Number::Certain(number, _), _) => Ok(number),
            (Number::Ambiguous(point, comma), _) => {
                let has_point = separator_in(field.text()) == DecimalMark::Point;
                let default =
                    evidence.default_mark.filter(|mark| has_point && *mark == DecimalMark::Point);
                let mark = mark.or(default.filter(|_| evidence.needs_default));
                match mark.or_else(|| self.rescanner.evidence(row, column).mark).or(default) {
                    Some(DecimalMark::Point) => Ok(point),
                    Some(DecimalMark::Comma) => Ok(comma),
                    None => Err("has an ambiguous separator\nhint: pass `--decimal point` \
                                 (1,234.5) or `--decimal comma` (1.234,5)"
                        .into()),
                }
            }
        }
    }

    fn date(
        &mut self,
        row: &TableRow<'_>,
        column: usize,
        text: &[u8],
        evidence: ColumnEvidence,
    ) -> Result<Value, String> {
        let order = evidence.date_order.or(self.options.date_order);
        // Dates with points have the day first, unless an option or a schema states the order.
        let is_stated =
            self.options.date_order.is_some() || row.layout.is_job_output() && order.is_some();
        let date = if is_stated { parse_any_date(text) } else { parse_date(text) };
        let date = match date.ok_or_else(|| parse_short_date(text)) {
            Ok(date) => date,
            // The year could also come first, so the cells cannot establish the order.
            Err(Some(date)) if order.is_some() => date,
            Err(Some(_)) => return Err(SHORT_YEAR.into()),
            Err(None) if parse_any_date(text).is_some() => {
                return Err("has the month first\nhint: pass `--dates mdy`".into());
            }
            Err(None) => return Err(format!("is not a date\n{CONVERT_HINT}")),
        };
        let (time, order) = match date {
            Date::Certain(_, Some(implied)) if order.is_some_and(|order| order != implied) => {
                return Err("has day and month in another order than the column (--dates)".into());
            }
            Date::Certain(time, implied) => (time, implied),
            Date::Ambiguous(day_first, month_first) => {
                let order = order.or_else(|| self.rescanner.evidence(row, column).date_order);
                let order = order
                    .ok_or("is an ambiguous date\nhint: pass `--dates dmy` or `--dates mdy`")?;
                (if order == DateOrder::DayFirst { day_first } else { month_first }, Some(order))
            }
        };
        // A result column with both orders could not be interpreted.
        let rewritten = order
            .filter(|_| self.mixed_dates.contains(&column))
            .and_then(|order| year_first(text, order));
        Ok(Value::date(time, rewritten.as_ref().map_or(text, String::as_bytes)))
    }
}
