//! The aggregation of [column batches](crate::table::columns), for counts and functions of numbers.
//!
//! It takes only the rows that the row mapper would read in the same way.

use wide::u8x16;

use super::group_cache::{GroupCache, Measurement, PaddedKey};
use super::keys::{CELL_END, GROUP_TAG, add_cell};
use super::query::{Aggregate, Aggregation, Function};
use crate::api::{Emit, Pairs};
use crate::table::cells::number::PlainNumber;
use crate::table::cells::values::Field;
use crate::table::columns::{Column, ColumnBatch, ROWS_MAX, Span, filter_rows};
use crate::table::options::{DecimalMark, ReadOptions, ValueType};
use crate::table::{may_have_padding, trim_cell};

const LANE_BYTES: usize = 16;

/// The batch mapper of an aggregation.
pub(super) struct BatchMapper<'a> {
    options: &'a ReadOptions,
    group_columns: usize,
    /// The function of each aggregate, and its column if it has one.
    aggregates: Vec<(Function, Option<usize>)>,
    /// The key of each row.
    keys: Box<[PaddedKey; ROWS_MAX]>,
    /// The measurement of each row, by aggregate.
    measurements: Vec<[Measurement; ROWS_MAX]>,
    /// A normalized cell.
    cell: Vec<u8>,
    cache: GroupCache,
}

impl<'a> BatchMapper<'a> {
    /// Returns `None` if the aggregation has distinct values.
    pub(super) fn new(aggregation: &Aggregation, options: &'a ReadOptions) -> Option<Self> {
        let aggregates = aggregation.with_indexes().map(|(aggregate, column)| match aggregate {
            Aggregate::Rows => Some((Function::Count, None)),
            Aggregate::Of(function, _) => Some((*function, Some(column))),
            Aggregate::Distinct(_) => None,
        });
        let aggregates: Vec<_> = aggregates.collect::<Option<_>>()?;
        Some(Self {
            options,
            group_columns: aggregation.by.len(),
            keys: Box::new([PaddedKey::new(GROUP_TAG); ROWS_MAX]),
            measurements: vec![[Measurement::ONE; ROWS_MAX]; aggregates.len()],
            cell: Vec::new(),
            cache: GroupCache::new(aggregates.iter().map(|(function, _)| *function).collect()),
            aggregates,
        })
    }

    /// Aggregates the rows that it can. Returns them, and their number of nulls.
    pub(super) fn map(
        &mut self,
        batch: &ColumnBatch<'_>,
        pairs: &mut Pairs,
        out: &mut dyn Emit,
    ) -> (u64, u32) {
        let mut rows = batch.rows;
        for (&(function, column), measurements) in
            self.aggregates.iter().zip(&mut self.measurements)
        {
            rows = match (function, column) {
                (_, None) => rows,
                (Function::Count, Some(column)) => {
                    certain_values(batch, rows, column, self.options)
                }
                (_, Some(column)) => {
                    parse_numbers(batch, rows, (function, column), self.options, measurements)
                }
            };
        }
        for (number, column) in batch.columns.iter().take(self.group_columns).enumerate() {
            rows = filter_rows(rows, |row| {
                let key = &mut self.keys[row];
                let start = if number == 0 { 1 } else { key.length };
                extend_key(key, start, batch.text, column.cells[row], &mut self.cell).is_some()
            });
        }
        (rows, self.cache.add(rows, &self.keys, &self.measurements, pairs, out))
    }

    /// Emits the tallies that are still cached.
    pub(super) fn finish(&mut self, out: &mut dyn Emit) {
        self.cache.flush(out);
    }
}

fn cell_at(text: &[u8], Span { start, length }: Span) -> &[u8] {
    text.get(start..start + length).unwrap_or_default()
}

/// Returns the rows whose cell is not null, in a column of any type.
fn certain_values(batch: &ColumnBatch<'_>, rows: u64, column: usize, options: &ReadOptions) -> u64 {
    let Some(Column { cells, .. }) = batch.columns.get(column) else { return 0 };
    filter_rows(rows, |row| {
        let cell = cell_at(batch.text, cells[row]);
        !may_have_padding(cell) && !Field::Cell(cell).is_missing(options)
    })
}

/// Returns the rows whose cell is empty, or a plain number with one meaning.
#[inline(never)]
fn parse_numbers(
    batch: &ColumnBatch<'_>,
    mut rows: u64,
    (function, column): (Function, usize),
    options: &ReadOptions,
    measurements: &mut [Measurement; ROWS_MAX],
) -> u64 {
    let Some(Column { cells, literals }) = batch.columns.get(column) else { return 0 };
    let evidence = batch.layout.evidence.get(column).copied().unwrap_or_default();
    if matches!(function, Function::Minimum | Function::Maximum)
        && options.value_type.or(evidence.value_type) != Some(ValueType::Number)
    {
        return 0;
    }
    if options.nulls.is_some() {
        rows =
            filter_rows(rows, |row| !Field::Cell(cell_at(batch.text, cells[row])).is_null(options));
    }
    let mut parse = |rows: u64, separator: u8, is_known: bool| {
        filter_rows(rows, |row| {
            let Span { start, length } = cells[row];
            let Some(window) = batch.text.get(start..).and_then(<[u8]>::first_chunk) else {
                return false;
            };
            match PlainNumber::parse_within(window, length, separator) {
                Some(number) if is_known || !number.is_ambiguous() => {
                    measurements[row] = Measurement::of(number);
                }
                None if length == 0 => measurements[row] = Measurement::NULL,
                _ => return false,
            }
            true
        })
    };
    let texts = rows & !literals;
    let (texts, separator, is_known) =
        match (evidence.mark.or(options.basic.decimal), evidence.assumed_mark()) {
            (Some(DecimalMark::Point), _) | (None, Some(DecimalMark::Point)) => (texts, b'.', true),
            (Some(DecimalMark::Comma), _) => (texts, b',', true),
            (None, Some(DecimalMark::Comma)) => (0, b',', false),
            (None, None) => (texts, b'.', false),
        };
    let sets = [(texts, separator, is_known), (rows & literals, b'.', true)];
    sets.into_iter()
        .fold(0, |all, (rows, separator, is_known)| all | parse(rows, separator, is_known))
}

/// Writes a cell into a key at `start`, as [`add_cell`] would. Fails if the cell has padding, or the
/// key gets too long.
#[inline(always)]
fn extend_key(
    key: &mut PaddedKey,
    start: usize,
    text: &[u8],
    cell: Span,
    normalized: &mut Vec<u8>,
) -> Option<()> {
    let (mut copied, mut is_plain) = (0, true);
    // An empty cell takes one lane too, which makes the loop predictable.
    loop {
        let lane: &[u8; LANE_BYTES] = text.get(cell.start + copied..)?.first_chunk()?;
        *key.bytes.get_mut(start + copied..)?.first_chunk_mut()? = *lane;
        let bytes = u8x16::from_array(*lane);
        let printable = (bytes - u8x16::splat(b' ')).simd_le(u8x16::splat(b'~' - b' '));
        let left = cell.length - copied;
        is_plain &= printable.to_bitmask().trailing_ones() as usize >= left.min(LANE_BYTES);
        if left <= LANE_BYTES {
            break;
        }
        copied += LANE_BYTES;
    }
    let cell = text.get(cell.start..cell.start + cell.length)?;
    if !is_plain || cell.first() == Some(&b' ') || cell.last() == Some(&b' ') {
        return extend_key_with_text(key, start, cell, normalized);
    }
    key.end_with(start + cell.len(), CELL_END)
}

#[inline(never)]
fn extend_key_with_text(
    key: &mut PaddedKey,
    start: usize,
    cell: &[u8],
    normalized: &mut Vec<u8>,
) -> Option<()> {
    normalized.clear();
    add_cell(normalized, cell).ok().filter(|()| trim_cell(cell).len() == cell.len())?;
    let (text, end) = normalized.split_last_chunk()?;
    key.bytes.get_mut(start..start + text.len())?.copy_from_slice(text);
    key.end_with(start + text.len(), *end)
}
