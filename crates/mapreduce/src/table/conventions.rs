//! The conventions of numbers and dates: their detection in a table's first rows, and their
//! propagation to an aggregation's output.

use super::cells::evidence::ColumnEvidence;
use super::cells::number::{Number, parse_number, separator_in};
use super::cells::values::{Field, is_typed};
use super::layout::{Layout, RowShape};
use super::location::TablePart;
use super::options::{DecimalMark, ReadOptions};
use super::parser::{PartParser, Projection};
use super::rows::TableRow;
use super::rows::Values;
use super::schema::is_result_name;
use super::trim_cell;

/// The number of rows in which all columns are searched for decimal separators.
const WHOLE_ROWS_MAX: usize = 100;

/// Adds the evidence in `head`, the first rows of a table, to its layout.
pub(super) fn with_evidence(layout: Layout, head: &[u8], projection: &Projection) -> Layout {
    if !projection.is_aggregated || projection.columns.is_empty() {
        return layout;
    }
    // Each column's evidence, and whether it has an ambiguous number with a point.
    let mut columns = vec![(ColumnEvidence::default(), false); projection.columns.len()];
    let (mut shown, mut rows) = (Vec::new(), 0);
    let mut parser = PartParser::lenient(TablePart::default(), layout.clone(), projection);
    // Bad rows are reported when the job reads them.
    let _ = parser.feed(head, &mut |row: &TableRow<'_>| {
        rows += 1;
        if let (Values::Cells { row, .. }, ..=WHOLE_ROWS_MAX) = (&row.values, rows) {
            shown.extend(row.iter().filter_map(implied_mark));
        }
        for (column, (evidence, ambiguous)) in columns.iter_mut().enumerate() {
            let field = row.field(column)?.trimmed();
            if evidence.is_numeric != Some(false) && !field.is_missing(&projection.options) {
                evidence.is_numeric = Some(std::str::from_utf8(field.text()).is_ok_and(is_typed));
            }
            let typed = projection.typed.iter().find(|(index, _)| *index == column);
            if let Some((_, is_compared)) = typed {
                evidence.add(field, *is_compared, &projection.options);
            } else if !matches!(field.text(), [b'+'..=b'9', ..]) {
                continue;
            } else if matches!(field, Field::JsonLiteral(text) if text.contains(&b'.')) {
                evidence.mark.get_or_insert(DecimalMark::Point);
            } else if evidence.mark.is_none() && evidence.date_order.is_none() {
                // A group's cells are copied to the output, where the next job may parse them.
                evidence.add(field, true, &projection.options);
            }
            if evidence.mark.or(projection.options.basic.decimal).is_none()
                && !matches!(field, Field::JsonLiteral(_))
                && let Ok(Number::Ambiguous(..)) = parse_number(field.text())
            {
                *ambiguous |= separator_in(field.text()) == DecimalMark::Point;
            }
        }
        Ok(())
    });
    shown.extend(columns.iter().filter_map(|(evidence, _)| evidence.mark));
    let shows_comma = shown.contains(&DecimalMark::Comma);
    let has_point = match layout.cells() {
        Some(cells) if cells.separator == b'\t' && !cells.is_bare && !shown.is_empty() => {
            !shows_comma
        }
        // User code may have copied the rows of any table.
        Some(cells) if cells.is_bare && shows_comma => false,
        _ => implies_point(&layout),
    };
    let default_mark = has_point.then_some(DecimalMark::Point);
    let conclude = |(evidence, ambiguous): (ColumnEvidence, bool)| {
        let needs_default = evidence.mark.is_none() && has_point && ambiguous;
        ColumnEvidence { default_mark, needs_default, ..evidence }
    };
    Layout { evidence: columns.into_iter().map(conclude).collect(), ..layout }
}

/// Returns the decimal separator of a cell, unless it may be an ordinal such as `5.`.
fn implied_mark(cell: &[u8]) -> Option<DecimalMark> {
    let cell = trim_cell(cell);
    match parse_number(cell) {
        Ok(Number::Certain(_, mark)) if cell.last().is_some_and(u8::is_ascii_digit) => mark,
        _ => None,
    }
}

/// Returns whether the format goes with decimal points. Locales with a decimal comma delimit cells
/// with something else.
pub(super) fn implies_point(layout: &Layout) -> bool {
    match &layout.shape {
        RowShape::Cells(cells) if cells.is_bare => cells.separator != b';',
        // A single column has no delimiter, but may be an exported result.
        RowShape::Cells(cells) if cells.width == 1 => {
            cells.header.iter().any(|name| is_result_name(name))
        }
        RowShape::Cells(cells) => cells.separator == b',',
        RowShape::Json => true,
        RowShape::Empty | RowShape::Archive => false,
    }
}

/// Withdraws each default separator that the same column of another file contradicts.
pub(super) fn withdraw_contradicted_defaults(layouts: &mut [Layout], columns: usize) {
    for column in 0..columns {
        let mark = |layout: &Layout| layout.evidence.get(column)?.mark;
        let has_comma = layouts.iter().any(|layout| mark(layout) == Some(DecimalMark::Comma));
        for evidence in layouts.iter_mut().filter_map(|layout| layout.evidence.get_mut(column)) {
            evidence.default_mark.take_if(|_| has_comma);
        }
    }
}

/// Returns the conventions on which all tables agree for a column.
pub(super) fn common(layouts: &[Layout], column: usize, options: &ReadOptions) -> ColumnEvidence {
    let tables = layouts.iter().filter(|layout| layout.shape != RowShape::Empty);
    let all = tables.map(|layout| layout.evidence.get(column).copied().unwrap_or_default());
    let mark = |evidence: ColumnEvidence| evidence.mark.or(options.basic.decimal);
    ColumnEvidence {
        mark: unanimous(all.clone().map(mark)),
        default_mark: unanimous(
            all.clone().map(|evidence| mark(evidence).or(evidence.default_mark)),
        ),
        date_order: unanimous(all.map(|evidence| evidence.date_order.or(options.date_order))),
        ..ColumnEvidence::default()
    }
}

/// Returns whether some tables have the day first in a column, and others the month.
pub(super) fn has_mixed_dates(layouts: &[Layout], column: usize, options: &ReadOptions) -> bool {
    let order = |layout: &Layout| layout.evidence.get(column)?.date_order.or(options.date_order);
    let mut orders = layouts.iter().filter_map(order);
    orders.next().is_some_and(|first| orders.any(|order| order != first))
}

fn unanimous<T: PartialEq + Copy>(mut values: impl Iterator<Item = Option<T>>) -> Option<T> {
    values.next()?.filter(|first| values.all(|value| value == Some(*first)))
}
