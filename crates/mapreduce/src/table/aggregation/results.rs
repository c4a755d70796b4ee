//! The combiner and the reducer of an aggregation.

use super::keys::{BAD_ROWS_KEY, cells_before_suffix, split_group, write_cells};
use super::query::{Aggregate, Aggregation, Function};
use super::tally::{GroupTally, Value};
use crate::api::{Accumulator, Combiner, Output, Ranking, Reducer, Values};
use crate::error::TaskError;
use crate::table::bad_rows::limit_error;
use crate::table::csv::write_cell;

/// A combiner that merges tallies.
pub(super) struct TallyCombiner {
    functions: Vec<Function>,
    merged: Vec<u8>,
}

impl TallyCombiner {
    pub(super) fn new(aggregation: &Aggregation) -> Self {
        let functions = aggregation.aggregates.iter().map(Aggregate::function).collect();
        Self { functions, merged: Vec::new() }
    }
}

impl TallyCombiner {
    /// Folds the tallies in `value` into those from number `first` on, which may change their size.
    #[inline(never)]
    fn fold_rest(&mut self, accumulator: &mut Accumulator<'_>, first: usize, mut value: &[u8]) {
        self.merged.clear();
        let mut totals = accumulator.bytes();
        for (number, function) in self.functions.iter().enumerate() {
            let Some(mut total) = GroupTally::decode(&mut totals) else { break };
            if number >= first {
                total.add(GroupTally::decode(&mut value).unwrap_or_default(), *function);
            }
            total.encode(&mut self.merged);
        }
        accumulator.replace(&self.merged);
    }
}

impl Combiner for TallyCombiner {
    #[inline(always)]
    fn fold(&mut self, _key: &[u8], accumulator: &mut Accumulator<'_>, mut value: &[u8]) {
        let mut totals = accumulator.bytes_mut();
        for (number, function) in self.functions.iter().enumerate() {
            match GroupTally::add_in_place(totals, value, *function) {
                Some(rest) => (totals, value) = rest,
                None => return self.fold_rest(accumulator, number, value),
            }
        }
    }
}

/// A reducer that writes one row per group.
pub(super) struct ResultReducer<'a> {
    aggregation: &'a Aggregation,
    /// The result of [`cells_before_suffix`].
    cells: Option<usize>,
    bad_rows_max: u64,
    /// The current group's tallies. They are complete once its distinct values have been counted.
    tallies: Vec<GroupTally>,
    /// The current group's cells, as the start of its row.
    row: Vec<u8>,
    /// The rows with the largest first aggregate, if the query ranks them.
    top: Option<Ranking>,
    rank: Vec<u8>,
    /// The text of one result.
    text: Vec<u8>,
}

impl<'a> ResultReducer<'a> {
    pub(super) fn new(aggregation: &'a Aggregation, bad_rows_max: u64) -> Self {
        let (tallies, row, rank, text) = Default::default();
        Self {
            aggregation,
            cells: cells_before_suffix(aggregation),
            bad_rows_max,
            tallies,
            row,
            top: aggregation.top.map(Ranking::new),
            rank,
            text,
        }
    }

    /// Writes the current group's row, if there is one.
    fn finish_group(&mut self, out: &mut Output<'_>) -> Result<(), TaskError> {
        if self.tallies.is_empty() {
            return Ok(());
        }
        let tallies = self.tallies.drain(..).zip(&self.aggregation.aggregates);
        for (number, (tally, aggregate)) in tallies.enumerate() {
            let result = tally.result(aggregate.function());
            self.text.clear();
            if !result.write_text(&mut self.text) {
                let column = aggregate.column().map_or("", String::as_str);
                return Err(TaskError::user(format!(
                    "column `{column}`: its values have different types\nhint: pass --type number, \
                     date or text"
                )));
            }
            if number > 0 {
                self.row.push(b',');
            } else if self.top.is_some() {
                result.write_rank(&self.text, &mut self.rank);
            }
            match result {
                Value::Number(_) => self.row.extend_from_slice(&self.text),
                _ => write_cell(&self.text, &mut self.row),
            }
        }
        match &mut self.top {
            Some(top) => top.add(&self.rank, &self.row, out),
            None => out.line(&self.row),
        }
    }
}

/// Merges a key's values into one tally per function.
fn merge(
    values: &mut Values<'_>,
    functions: impl Iterator<Item = Function> + Clone,
    tallies: &mut Vec<GroupTally>,
) -> Result<(), TaskError> {
    let invalid = || {
        TaskError::user("the map output: it comes from another version\nhint: run the job again")
    };
    tallies.extend(functions.clone().map(|_| GroupTally::default()));
    while let Some(mut value) = values.next()? {
        for (tally, function) in tallies.iter_mut().zip(functions.clone()) {
            tally.add(GroupTally::decode(&mut value).ok_or_else(invalid)?, function);
        }
        if !value.is_empty() {
            return Err(invalid());
        }
    }
    Ok(())
}

impl Reducer for ResultReducer<'_> {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        if key == BAD_ROWS_KEY {
            let mut total = Vec::new();
            merge(values, [Function::Count].into_iter(), &mut total)?;
            let is_over_limit = total.iter().any(|tally| tally.count > self.bad_rows_max);
            return if is_over_limit {
                Err(limit_error(self.bad_rows_max, "").into())
            } else {
                Ok(())
            };
        }
        let (group, distinct) = split_group(key, self.cells);
        if let Some(number) = distinct.first_chunk() {
            if let Some(tally) = self.tallies.get_mut(u32::from_be_bytes(*number) as usize) {
                tally.count += 1;
            }
            return Ok(());
        }
        self.finish_group(out)?;
        self.row.clear();
        write_cells(group, &mut self.row);
        merge(
            values,
            self.aggregation.aggregates.iter().map(Aggregate::function),
            &mut self.tallies,
        )
    }

    fn finish(&mut self, out: &mut Output<'_>) -> Result<(), TaskError> {
        self.finish_group(out)?;
        self.top.as_mut().map_or(Ok(()), |top| top.finish(out))
    }
}
