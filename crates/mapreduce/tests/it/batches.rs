//! Aggregates read most rows in batches, column by column. The result, or the error, must be that of
//! reading them one by one, which an aggregate of distinct values forces.

use kontiki_mapreduce::table::{
    Aggregate, Aggregation, Comments, DecimalMark, Function, ReadOptions,
};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::tables::run_aggregation;

const LONG: &str = "a name that is longer than any key in the table of the first groups";
const NAMES: [&str; 14] = [
    "a",
    "b",
    "",
    " a",
    "b\u{a0}",
    "K\u{f6}ln",
    "Ko\u{308}ln",
    "fifteen letters",
    "sixteen letters!",
    "a;b",
    "two\nlines",
    "say \"hi\"",
    "NA",
    LONG,
];
const NUMBERS: [&str; 14] = [
    "0",
    "7",
    "-12",
    "007",
    "12.5",
    "-0.25",
    "1234.567",
    "999999999999999999",
    ".999999999999999999",
    "12345678901234567890.5",
    "1e3",
    " 3 ",
    "",
    "NA",
];
/// Cells that fail a job, or change its meaning, under some options.
const ODD_NAMES: [&str; 5] = ["Total", "East Total", "name", "#x", "% 5\" x"];
const ODD_NUMBERS: [&str; 7] = ["1.250", "1,5", "amount", "-", "5.", "x", "1;2"];

fn csv(rows: &[[&str; 3]], mark: &str, line_ending: &str) -> String {
    let cell = |text: &str| match text.contains([';', '"', '\n']) && !text.starts_with('%') {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text.to_owned(),
    };
    let row = |[name, amount, kind]: &[&str; 3]| {
        format!("{};{};{}{line_ending}", cell(name), amount.replace('.', mark), cell(kind))
    };
    format!("name;amount;kind{line_ending}{}", rows.iter().map(row).collect::<String>())
}

fn json(rows: &[[&str; 3]], mark: &str) -> String {
    let row = |[name, amount, kind]: &[&str; 3]| {
        let literal = serde_json::from_str::<f64>(amount).ok().filter(|_| *name != "a");
        let string = serde_json::Value::from(amount.replace('.', mark)).to_string();
        let amount = literal.map_or(string, |_| (*amount).to_owned());
        let [name, kind] =
            [name, kind].map(|text| serde_json::json!(Some(text).filter(|it| **it != "NA")));
        format!("{{\"name\":{name},\"amount\":{amount},\"kind\":{kind}}}\n")
    };
    rows.iter().map(row).collect()
}

fn aggregation(by: &[&str], is_row_by_row: bool) -> Aggregation {
    use Function::{Average, Count, Maximum, Minimum, Sum};
    let of_amount =
        [Sum, Average, Minimum, Maximum, Count].map(|it| Aggregate::Of(it, "amount".into()));
    let mut aggregation = Aggregation::default();
    aggregation.by = by.iter().map(|column| (*column).to_owned()).collect();
    aggregation.aggregates.extend(of_amount);
    let last = if is_row_by_row { Aggregate::Distinct("amount".into()) } else { Aggregate::Rows };
    aggregation.aggregates.extend([Aggregate::Rows, last]);
    aggregation
}

/// Removes the last aggregate, and what names the run's directory.
fn comparable(result: Result<String, String>) -> Result<Vec<String>, String> {
    let without_last = |line: &str| line.rsplit_once(',').map_or(line, |it| it.0).to_owned();
    let mut lines: Vec<_> = result
        .map_err(|error| error.split_once("in-0.csv").map_or(&*error, |it| it.1).to_owned())?
        .lines()
        .map(without_last)
        .collect();
    lines.sort();
    Ok(lines)
}

#[test]
fn batches_read_like_single_rows() {
    let rows = (select(&NAMES[..]), select(&NUMBERS[..]), select(&NAMES[..]));
    let odd = (any::<Index>(), prop::option::of(select(&ODD_NAMES[..])), select(&ODD_NUMBERS[..]));
    let table = (prop::collection::vec(rows, 1..300), prop::collection::vec(odd, 0..2));
    let form = (select(&[".", ","][..]), select(&["\n", "\r\n", "json"][..]));
    let by = select(vec![vec![], vec!["name"], vec!["kind", "name"]]);
    let config = ProptestConfig { cases: 150, failure_persistence: None, ..Default::default() };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let results = std::cell::Cell::new(0);
    let inputs = (table, form, by, any::<[bool; 3]>());
    let result = runner.run(&inputs, |((rows, odd), (mark, ending), by, flags)| {
        let mut rows: Vec<[&str; 3]> = rows.into_iter().map(Into::into).collect();
        for (at, name, amount) in odd {
            let row = at.get_mut(&mut rows);
            *row = name.map_or([row[0], amount, row[2]], |name| [name, "5", ""]);
        }
        let text = if ending == "json" { json(&rows, mark) } else { csv(&rows, mark, ending) };
        let mut options = ReadOptions::default();
        options.nulls = flags[0].then(|| vec!["NA".into(), "7".into()]);
        options.comments = if flags[1] { Comments::Prefix(b'%') } else { Comments::Detect };
        options.basic.decimal = (flags[2] && mark == ",").then_some(DecimalMark::Comma);
        let [batched, single] = [false, true].map(|is_row_by_row| {
            let aggregation = aggregation(&by, is_row_by_row);
            comparable(run_aggregation(&options, &aggregation, &[text.as_bytes()], 1 << 20))
        });
        results.set(results.get() + u32::from(single.is_ok()));
        prop_assert_eq!(batched, single);
        Ok(())
    });
    result.unwrap();
    assert!(results.get() > 75, "only {} jobs ran", results.get());
}

/// The table of the first groups overflows, is bypassed and is emptied, and the buffer spills.
#[test]
fn many_groups_keep_their_sums() {
    const GROUPS: usize = 40_000;
    let rows = (0..5 * GROUPS).map(|row| format!("{},{}.5\n", row * 7 % GROUPS, row * 7 % GROUPS));
    let text = format!("city,amount\n{}", rows.collect::<String>());
    let result = run_aggregation(
        &ReadOptions::default(),
        &super::tables::sum().into(),
        &[text.as_bytes()],
        1 << 30,
    );
    let mut expected: Vec<_> =
        (0..GROUPS).map(|group| format!("{group},{}.5\n", 5 * group + 2)).collect();
    expected.sort();
    assert!(result == Ok(expected.concat()));
}
