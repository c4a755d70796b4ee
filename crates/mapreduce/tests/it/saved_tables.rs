//! Random tables, saved as people and programs save them. A query gives the clean table's result,
//! or an error that names an option. Passing the named options must lead to the clean result.

use std::cell::Cell;
use std::collections::BTreeSet;

use kontiki_mapreduce::table::{
    Aggregate, Aggregation, Comments, DateOrder, DecimalMark, Escape, Function, ReadOptions,
};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::tables::run_aggregation;

const NAMES: [&str; 4] = ["city", "amount", "day", "note"];
const CITIES: [&str; 9] =
    ["Oslo", "Köln", "Łódź", "Lyon, FR", "NA", "Total", "# of cats", "Bergen", "Aue"];

/// Notes that suggest a decimal separator, or have a stray quote.
const NOTES: [&str; 8] = ["ok", "fine", "3,7", "50.58", "\"big", "5\"", "", "two words"];

#[derive(Debug, Clone)]
struct Row {
    city: &'static str,
    /// The amount in thousandths, or null.
    amount: Option<u64>,
    /// The month and the day, in 2025.
    date: (u32, u32),
    note: &'static str,
}

#[derive(Debug, Clone)]
struct Style {
    delimiter: char,
    decimal: DecimalMark,
    /// The order of day and month and their separator, or `None` for ISO 8601.
    dates: Option<(DateOrder, char)>,
    null: &'static str,
    /// The lines above the header.
    preamble: &'static str,
    line_ending: &'static str,
    has_header: bool,
    has_thousands: bool,
    quotes_all: bool,
    has_empty_rows: bool,
    is_uppercase: bool,
    is_utf16: bool,
    /// Whether quotes are literal, as in most tab-separated files.
    has_no_quotes: bool,
}

fn style() -> impl Strategy<Value = Style> {
    use DateOrder::{DayFirst, MonthFirst};
    const DATES: [Option<(DateOrder, char)>; 5] = [
        None,
        Some((DayFirst, '.')),
        Some((DayFirst, '/')),
        Some((MonthFirst, '/')),
        Some((MonthFirst, '-')),
    ];
    let notation = (
        select(&[',', ';', '\t', '|'][..]),
        select(&[DecimalMark::Point, DecimalMark::Comma][..]),
        select(&DATES[..]),
        select(&["", "NULL", "N/A"][..]),
        select(&["", "", "\n", "Sales report\n\n", "# exported today\n"][..]),
        select(&["\n", "\r\n"][..]),
    );
    (notation, prop::bool::weighted(0.7), any::<[bool; 6]>()).prop_map(
        |(notation, has_header, flags)| {
            let (delimiter, decimal, dates, null, preamble, line_ending) = notation;
            let [has_thousands, quotes_all, has_empty_rows, is_uppercase, is_utf16, is_raw] = flags;
            Style {
                delimiter,
                decimal,
                dates,
                null,
                preamble: if has_header { preamble } else { "" },
                line_ending,
                has_header,
                // Between commas, and between tabs beside `50.58`, `1.000` is one.
                has_thousands: has_thousands
                    && (decimal == DecimalMark::Point || matches!(delimiter, ';' | '|')),
                quotes_all,
                has_empty_rows,
                is_uppercase,
                is_utf16,
                has_no_quotes: is_raw && delimiter == '\t',
            }
        },
    )
}

fn plain_number(thousandths: u64) -> String {
    let text = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

impl Style {
    fn number(&self, thousandths: u64) -> String {
        let mut text = plain_number(thousandths);
        if self.has_thousands && thousandths >= 1_000_000 {
            text.insert(1, '_');
        }
        match self.decimal {
            DecimalMark::Point => text.replace('_', ","),
            DecimalMark::Comma => text.replace('.', ",").replace('_', "."),
        }
    }

    fn date(&self, (month, day): (u32, u32)) -> String {
        match self.dates {
            None => format!("2025-{month:02}-{day:02}"),
            Some((DateOrder::DayFirst, dash)) => format!("{day:02}{dash}{month:02}{dash}2025"),
            Some((DateOrder::MonthFirst, dash)) => format!("{month}{dash}{day}{dash}2025"),
        }
    }

    fn line(&self, cells: [&str; 4]) -> String {
        let cells = cells.map(|cell| {
            let needs_quotes = cell == "NA" || cell.contains([self.delimiter, '"']);
            if !self.has_no_quotes && (self.quotes_all || needs_quotes) {
                format!("\"{}\"", cell.replace('"', "\"\""))
            } else {
                cell.to_owned()
            }
        });
        cells.join(&self.delimiter.to_string()) + self.line_ending
    }

    fn save(&self, rows: &[Row]) -> Vec<u8> {
        let mut text = self.preamble.to_owned();
        if self.has_header {
            let header = self.line(NAMES);
            text += &if self.is_uppercase { header.to_uppercase() } else { header };
        }
        for row in rows {
            let amount = row.amount.map_or(self.null.to_owned(), |amount| self.number(amount));
            text += &self.line([row.city, &amount, &self.date(row.date), row.note]);
            if self.has_empty_rows {
                text += &(self.delimiter.to_string().repeat(3) + self.line_ending);
            }
        }
        if self.is_utf16 {
            return format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        }
        text.into_bytes()
    }

    /// Sets the options that `message` names to the values that describe this style.
    fn follow_hint(&self, message: &str, options: &mut ReadOptions) {
        if message.contains("--no-header") || message.contains("--header-line") {
            options.basic.has_no_header = !self.has_header;
            options.header_line =
                self.has_header.then_some(self.preamble.lines().count() as u64 + 1);
        }
        if message.contains("--delimiter") {
            options.delimiter = Some(self.delimiter as u8);
        }
        if message.contains("--decimal") {
            options.basic.decimal = Some(self.decimal);
        }
        if message.contains("--dates") {
            options.date_order = self.dates.map(|(order, _)| order);
        }
        if message.contains("--no-comments") {
            options.comments = Comments::None;
        }
        if message.contains("--no-quotes") {
            options.basic.has_no_quotes = self.has_no_quotes;
            options.escape = (!self.has_no_quotes).then_some(Escape::Doubled);
        }
        if message.contains("--null") {
            options.nulls = Some(vec![self.null.to_owned()]);
        }
        options.basic.keeps_totals |= message.contains("--keep-totals");
    }
}

/// Returns one of several aggregates, and its result for `rows`.
fn query(kind: usize, by_name: bool, style: &Style, rows: &[Row]) -> (Aggregate, String) {
    let column =
        |index: usize| if by_name { NAMES[index].to_owned() } else { (index + 1).to_string() };
    let amounts = rows.iter().filter_map(|row| row.amount);
    match kind {
        0 => (Aggregate::Rows, rows.len().to_string()),
        1 => (Aggregate::Of(Function::Sum, column(1)), plain_number(amounts.sum())),
        2 => (Aggregate::Of(Function::Count, column(1)), amounts.count().to_string()),
        3 => {
            let cities: BTreeSet<_> = rows.iter().map(|row| row.city).collect();
            (Aggregate::Distinct(column(0)), cities.len().to_string())
        }
        _ => {
            let last = rows.iter().map(|row| row.date).max().unwrap();
            (Aggregate::Of(Function::Maximum, column(2)), style.date(last))
        }
    }
}

#[test]
fn named_options_lead_to_the_clean_result() {
    let amount = (1_u64..9000, select(&[1, 10, 1000][..])).prop_map(|(n, unit)| n * unit);
    let row = (
        select(&CITIES[..]),
        prop::option::weighted(0.8, amount),
        (1_u32..13, 1_u32..17),
        select(&NOTES[..]),
    )
        .prop_map(|(city, amount, date, note)| Row { city, amount, date, note });
    let cases = (style(), prop::collection::vec(row, 1..8), 0_usize..5, any::<[bool; 2]>());
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let (count, unasked) = (config.cases, Cell::new(0));
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let result = runner.run(&cases, |(style, mut rows, kind, [by_name, is_split])| {
        rows[0].amount.get_or_insert(7000);
        // Without quotes, `NA` is a null.
        rows.iter_mut()
            .filter(|row| style.has_no_quotes && row.city == "NA")
            .for_each(|row| row.city = "Nara");
        let (aggregate, expected) = query(kind, by_name && style.has_header, &style, &rows);
        let mut aggregation = Aggregation::default();
        aggregation.aggregates.push(aggregate);
        let (file, mut options) = (style.save(&rows), ReadOptions::default());
        loop {
            let split_bytes = if is_split { 70 } else { 1 << 20 };
            match run_aggregation(&options, &aggregation, &[&file], split_bytes) {
                Ok(actual) => {
                    unasked.set(unasked.get() + u32::from(options == ReadOptions::default()));
                    prop_assert_eq!(actual.trim_end(), expected, "{:?}", options);
                    return Ok(());
                }
                Err(message) => {
                    let before = options.clone();
                    style.follow_hint(&message, &mut options);
                    prop_assert!(options != before, "no new option in: {}", message);
                }
            }
        }
    });
    result.unwrap();
    assert!(unasked.get() > count / 5, "only {} of {count} ran without options", unasked.get());
}
