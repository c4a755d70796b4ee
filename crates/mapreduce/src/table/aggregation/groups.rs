//! The aggregation mapper, which turns each row into a group key and tallies.

use std::sync::Arc;

use super::keys::{BAD_ROWS_KEY, GROUP_TAG, add_cell};
use super::query::{Aggregate, Aggregation, Function};
use super::rescan::Rescanner;
use super::tally::{Tally, Value};
use crate::api::Emit;
use crate::error::UserError;
use crate::table::bad_rows::BadRowFile;
use crate::table::cells::date::{Date, parse_date};
use crate::table::cells::decimal::Decimal;
use crate::table::cells::evidence::ColumnEvidence;
use crate::table::cells::number::{Number, parse_number};
use crate::table::cells::values::{Field, natural_type};
use crate::table::mapper::MapRow;
use crate::table::options::{DateOrder, DecimalMark, ReadOptions, ValueType};
use crate::table::rows::TableRow;
use crate::table::{BAD_ROWS_COUNTER, COUNTER_GROUP, NOT_UTF8, to_nfc};

/// The row mapper of an aggregation job.
pub(super) struct GroupMapper<'a> {
    aggregation: &'a Aggregation,
    values: ValueParser<'a>,
    bad_rows: Arc<BadRowFile>,
    nulls: i64,
    key: Vec<u8>,
    tallies: Vec<u8>,
    /// The key suffixes of the row's distinct values.
    distinct: Vec<Vec<u8>>,
}

impl<'a> GroupMapper<'a> {
    pub(super) fn new(
        aggregation: &'a Aggregation,
        options: &'a ReadOptions,
        rescanner: Rescanner<'a>,
        bad_rows: Arc<BadRowFile>,
    ) -> Self {
        let (key, tallies, distinct) = Default::default();
        let values = ValueParser { options, rescanner };
        Self { aggregation, values, bad_rows, nulls: 0, key, tallies, distinct }
    }
}

impl MapRow for GroupMapper<'_> {
    /// Emits nothing unless the whole row is valid, since a bad row may be set aside.
    #[inline]
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError> {
        self.key.clear();
        self.key.push(GROUP_TAG);
        for column in 0..self.aggregation.by.len() {
            add_cell(&mut self.key, row.cell(column)?).map_err(|reason| row.error(reason))?;
        }
        self.tallies.clear();
        self.distinct.clear();
        let mut nulls = 0;
        for (number, (aggregate, column)) in self.aggregation.with_indexes().enumerate() {
            let tally = match aggregate {
                Aggregate::Rows => Some(Tally::one(Value::None)),
                Aggregate::Of(Function::Count, _) | Aggregate::Distinct(_)
                    if row.field(column)?.is_null(self.values.options) =>
                {
                    None
                }
                Aggregate::Of(Function::Count, _) => Some(Tally::one(Value::None)),
                Aggregate::Distinct(_) => {
                    let mut suffix = (number as u32).to_be_bytes().to_vec();
                    add_cell(&mut suffix, row.cell(column)?).map_err(|reason| row.error(reason))?;
                    self.distinct.push(suffix);
                    Some(Tally::default())
                }
                Aggregate::Of(function, name) => {
                    let field = row.field(column)?;
                    let value = self.values.parse(row, column, field, *function);
                    value.map_err(|reason| bad_value(row, field, name, &reason))?.map(Tally::one)
                }
            };
            nulls += i64::from(tally.is_none());
            tally.unwrap_or_default().encode(&mut self.tallies);
        }
        self.nulls += nulls;
        out.emit(&self.key, &self.tallies);
        let group_bytes = self.key.len();
        for suffix in &self.distinct {
            self.key.extend_from_slice(suffix);
            out.emit(&self.key, b"");
            self.key.truncate(group_bytes);
        }
        Ok(())
    }

    fn finish<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        if self.aggregation.by.is_empty() {
            // An ungrouped query has a result even if there are no rows.
            self.tallies.clear();
            self.aggregation
                .aggregates
                .iter()
                .for_each(|_| Tally::default().encode(&mut self.tallies));
            out.emit(&[GROUP_TAG], &self.tallies);
        }
        if self.nulls > 0 {
            out.count(COUNTER_GROUP, "null values ignored", self.nulls);
        }
        let count = self.bad_rows.count();
        if count > 0 {
            // A reducer checks the limit for the whole job.
            self.tallies.clear();
            Tally { count, value: Value::None }.encode(&mut self.tallies);
            out.emit(BAD_ROWS_KEY, &self.tallies);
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
}

impl ValueParser<'_> {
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
        let is_null = match value_type {
            Some(ValueType::Text) => field.is_null(self.options),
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
                let text =
                    std::str::from_utf8(text).map_err(|_| format!("is invalid: {NOT_UTF8}"))?;
                Value::Text(to_nfc(text).as_bytes().to_vec())
            }
            None => {
                let reason = parse_number(text).err().unwrap_or_default();
                return Err(format!("{reason}\nhint: pass --type text to compare cells as text"));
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
            _ if row.layout.is_job_output() => Some(DecimalMark::Point),
            _ => self.options.basic.decimal.or(evidence.mark),
        };
        match (parse_number(field.text())?, mark) {
            (Number::Certain(_, Some(DecimalMark::Comma)), Some(DecimalMark::Point)) => {
                Err("has a decimal comma, but the column has decimal points".into())
            }
            (Number::Certain(_, Some(DecimalMark::Point)), Some(DecimalMark::Comma)) => {
                Err("has a decimal point, but the column has decimal commas".into())
            }
            (Number::Certain(number, _), _) => Ok(number),
            (Number::Ambiguous(point, comma), _) => {
                match mark.or_else(|| self.rescanner.evidence(row, column).mark) {
                    Some(DecimalMark::Point) => Ok(point),
                    Some(DecimalMark::Comma) => Ok(comma),
                    None => Err("has an ambiguous separator, and no other cell in its column \
                                 resolves it\nhint: pass `--decimal point` (1,234.5) or `--decimal \
                                 comma` (1.234,5)"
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
        let order = self.options.date_order.or(evidence.date_order);
        let time = match parse_date(text)
            .ok_or("is not a date\nhint: pass --type text to compare cells as text")?
        {
            Date::Certain(_, Some(implied)) if order.is_some_and(|order| order != implied) => {
                return Err("has day and month in another order than the column".into());
            }
            Date::Certain(time, _) => time,
            Date::Ambiguous(day_first, month_first) => {
                match order.or_else(|| self.rescanner.evidence(row, column).date_order) {
                    Some(DateOrder::DayFirst) => day_first,
                    Some(DateOrder::MonthFirst) => month_first,
                    None => {
                        return Err(
                            "is an ambiguous date, and no other cell in its column resolves \
                                    it\nhint: pass `--dates dmy` or `--dates mdy`"
                                .into(),
                        );
                    }
                }
            }
        };
        Ok(Value::date(time, text))
    }
}
