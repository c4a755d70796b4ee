//! Random tables in random dialects, spread over files and archives. The result must be exact, or
//! the job must be refused with a flag that helps.

use std::collections::BTreeMap;
use std::io::{Cursor, Write};

use kontiki_mapreduce::table::ReadOptions;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::tables::{run_query_with, sum};

/// Cells that resemble headers, totals, comments, nulls, numbers or syntax.
const TEXTS: [&str; 16] = [
    "Oslo",
    "Köln",
    "Lyon, FR",
    "a;b",
    "a|b",
    "two\nlines",
    "say \"hi\"",
    "back\\slash",
    "city",
    "amount",
    "total",
    "Total",
    "#1",
    "NA",
    "12",
    "-",
];

/// A city, an amount in thousandths, and a note.
type Row = (&'static str, i64, &'static str);

#[derive(Debug, Clone)]
struct Dialect {
    /// The separator, or `None` for JSON Lines.
    separator: Option<&'static str>,
    /// The indexes of city, amount and note, in column order.
    order: Vec<usize>,
    line_ending: &'static str,
    preamble: &'static str,
    decimal: &'static str,
    has_thousands: bool,
    has_backslashes: bool,
    quotes_all: bool,
    /// A line to insert after the first row.
    insertion: &'static str,
    has_totals: bool,
}

fn dialect() -> impl Strategy<Value = Dialect> {
    let syntax = (
        select(&[None, Some(","), Some(";"), Some("\t"), Some("|"), Some("\x01")][..]),
        Just(vec![0, 1, 2]).prop_shuffle(),
        select(&["\n", "\r\n"][..]),
        select(&["", "\u{feff}", "Sales report\n\n", "# exported today\n"][..]),
        select(&[".", ","][..]),
        select(&["", "", "\n", "# checked\n", "HEADER"][..]),
    );
    (syntax, any::<[bool; 3]>(), prop::bool::weighted(0.03)).prop_map(
        |((separator, order, line_ending, preamble, decimal, insertion), flags, has_totals)| {
            let [has_thousands, has_backslashes, quotes_all] = flags;
            // Between commas, `1.000` is one.
            let has_thousands = has_thousands && (separator, decimal) != (Some(","), ",");
            Dialect {
                separator,
                order,
                line_ending,
                preamble,
                decimal,
                has_thousands,
                has_backslashes,
                quotes_all,
                insertion,
                has_totals,
            }
        },
    )
}

fn format_amount(thousandths: i64, decimal: &str, has_thousands: bool) -> String {
    let (integer, fraction) = (thousandths.abs() / 1000, thousandths.abs() % 1000);
    let sign = if thousandths < 0 { "-" } else { "" };
    let integer = match (has_thousands && integer >= 1000, decimal) {
        (true, ".") => format!("{},{:03}", integer / 1000, integer % 1000),
        (true, _) => format!("{}.{:03}", integer / 1000, integer % 1000),
        (false, _) => integer.to_string(),
    };
    let fraction = format!("{decimal}{fraction:03}");
    format!("{sign}{integer}{}", fraction.trim_end_matches('0').trim_end_matches(decimal))
}

impl Dialect {
    fn write(&self, rows: &[Row]) -> String {
        let Some(separator) = self.separator else {
            let object = |(city, amount, note): &Row| {
                let amount = format_amount(*amount, ".", false);
                format!(
                    "{{\"note\":{note:?},\"amount\":{amount},\"city\":{city:?}}}{}",
                    self.line_ending
                )
            };
            return rows.iter().map(object).collect();
        };
        // Without an escaped quote, a doubled backslash is standard CSV for two backslashes.
        let has_backslashes = self.has_backslashes
            && rows.iter().any(|(city, _, note)| city.contains('"') || note.contains('"'));
        let cell = |text: &str| match self.quotes_all
            || text.contains(['"', '\n'])
            || text.contains(separator)
        {
            true if has_backslashes => {
                format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
            }
            true => format!("\"{}\"", text.replace('"', "\"\"")),
            false => text.to_owned(),
        };
        let line = |cells: [&str; 3]| {
            let cells: Vec<String> = self.order.iter().map(|index| cell(cells[*index])).collect();
            cells.join(separator) + self.line_ending
        };
        let number = |amount| format_amount(amount, self.decimal, self.has_thousands);
        let header = line(["city", "amount", "note"]);
        let mut text = format!("{}{header}", self.preamble);
        for (index, (city, amount, note)) in rows.iter().enumerate() {
            text += &line([city, &number(*amount), note]);
            text +=
                &if index == 0 { self.insertion.replace("HEADER", &header) } else { String::new() };
        }
        if self.has_totals && self.order[0] != 1 {
            let label = |index| if self.order[0] == index { "Total" } else { "" };
            text += &line([label(0), &number(rows.iter().map(|row| row.1).sum()), label(2)]);
        }
        text
    }
}

#[derive(Debug, Clone, Copy)]
enum Container {
    Plain,
    Gzip,
    Tar,
    Zip,
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Returns the files that hold `tables`.
fn pack(container: Container, tables: Vec<String>) -> Vec<Vec<u8>> {
    let members =
        tables.iter().enumerate().map(|(index, text)| (format!("{index}.csv"), text.as_bytes()));
    match container {
        Container::Plain => tables.into_iter().map(String::into_bytes).collect(),
        Container::Gzip => members.map(|(_, text)| gzip(text)).collect(),
        Container::Tar => {
            let mut tar = tar::Builder::new(Vec::new());
            for (name, text) in members {
                let mut header = tar::Header::new_gnu();
                header.set_size(text.len() as u64);
                tar.append_data(&mut header, name, text).unwrap();
            }
            vec![gzip(&tar.into_inner().unwrap())]
        }
        Container::Zip => {
            let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
            for (name, text) in members {
                zip.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
                zip.write_all(text).unwrap();
            }
            vec![zip.finish().unwrap().into_inner()]
        }
    }
}

fn expected(rows: impl Iterator<Item = Row>) -> Vec<String> {
    let mut sums = BTreeMap::new();
    rows.for_each(|(city, amount, _)| *sums.entry(city).or_insert(0) += amount);
    let line = |(city, sum): (&str, i64)| match city.contains([',', '"', '\n']) {
        true => format!("\"{}\",{}\n", city.replace('"', "\"\""), format_amount(sum, ".", false)),
        false => format!("{city},{}\n", format_amount(sum, ".", false)),
    };
    sorted_lines(&sums.into_iter().map(line).collect::<String>())
}

fn sorted_lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn result_is_exact_or_refused_with_a_flag() {
    let amount = (-2000_i64..2000, select(&[1, 10, 500, 1000][..])).prop_map(|(n, unit)| n * unit);
    let row = (select(&TEXTS[..]), amount, select(&TEXTS[..]));
    let table = (dialect(), prop::collection::vec(row, 1..12));
    let container =
        select(&[Container::Plain, Container::Gzip, Container::Tar, Container::Zip][..]);
    let inputs = prop::collection::vec((container, prop::collection::vec(table, 1..3)), 1..3);
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let (cases, exact) = (config.cases, std::cell::Cell::new(0));
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let result = runner.run(&(inputs, select(&[60, 1 << 20][..])), |(inputs, split_bytes)| {
        let write = |tables: &[(Dialect, Vec<Row>)]| {
            tables.iter().map(|(dialect, rows)| dialect.write(rows)).collect()
        };
        let files: Vec<Vec<u8>> =
            inputs.iter().flat_map(|(container, tables)| pack(*container, write(tables))).collect();
        let files: Vec<&[u8]> = files.iter().map(Vec::as_slice).collect();
        let rows = inputs.iter().flat_map(|(_, tables)| tables).flat_map(|(_, rows)| rows.clone());
        let mut options = ReadOptions::default();
        let mut result = run_query_with(&options, &sum(), &files, split_bytes);
        let has_totals =
            inputs.iter().flat_map(|(_, tables)| tables).any(|(dialect, _)| dialect.has_totals);
        // A city named `Total` is doubtful, and the flag settles it.
        if !has_totals && result.as_ref().is_err_and(|message| message.contains("--keep-totals")) {
            options.basic.keeps_totals = true;
            result = run_query_with(&options, &sum(), &files, split_bytes);
        }
        match result {
            Ok(actual) => {
                exact.set(exact.get() + 1);
                prop_assert_eq!(sorted_lines(&actual), expected(rows));
            }
            Err(message) => {
                let flags = ["--decimal", "--keep-totals", "--comment", "--escape"];
                prop_assert!(flags.iter().any(|flag| message.contains(flag)), "{}", message);
            }
        }
        Ok(())
    });
    result.unwrap();
    assert!(exact.get() > cases / 2, "only {} of {cases} jobs ran", exact.get());
}
