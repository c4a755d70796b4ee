//! Tests of table queries. Every export format must yield either the clean file's result or an
//! explanatory error.

use std::fs;

use kontiki_mapreduce::apps::WordCount;
use kontiki_mapreduce::input::{list, plan};
use kontiki_mapreduce::local::{LocalJob, Progress, run};
use kontiki_mapreduce::table::{
    Aggregation, DecimalMark, Function, Query, QueryJob, ReadOptions, TableOptions,
};
use kontiki_mapreduce::task::{Compiled, output_name};

const CLEAN: &str = "\
id,city,amount,note
1,Köln,1548.57,\"two
lines\"
2,Bergen,12.70,ok
3,Köln,-100.07,\"said \"\"no\"\"\"
4,\"Lyon, FR\",2029.5,ok
5,Bergen,0.1,ok
6,Bergen,0.2,\"a;b\"
";

const RESULT: &str = "Bergen,13\nKöln,1448.5\n\"Lyon, FR\",2029.5\n";

pub(super) fn sum() -> Query {
    Query { function: Function::Sum, by: vec!["city".into()], of: Some("amount".into()) }
}

fn run_query(query: &Query, files: &[&[u8]], split_bytes: u64) -> Result<String, String> {
    run_query_with(&ReadOptions::default(), query, files, split_bytes)
}

/// Runs a query over `files`, split into parts of `split_bytes`.
pub(super) fn run_query_with(
    hints: &ReadOptions,
    query: &Query,
    files: &[&[u8]],
    split_bytes: u64,
) -> Result<String, String> {
    run_aggregation(hints, &query.clone().into(), files, split_bytes)
}

pub(super) fn run_aggregation(
    hints: &ReadOptions,
    aggregation: &Aggregation,
    files: &[&[u8]],
    split_bytes: u64,
) -> Result<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let names = (0..files.len()).map(|number| dir.path().join(format!("in-{number}.csv")));
    let names: Vec<_> = names.map(|path| path.to_str().unwrap().to_owned()).collect();
    for (name, bytes) in names.iter().zip(files) {
        fs::write(name, bytes).unwrap();
    }
    let error_chain = |error: &dyn std::error::Error| {
        let causes = std::iter::successors(error.source(), |error| error.source());
        causes.fold(error.to_string(), |message, cause| format!("{message}: {cause}"))
    };
    let files = list(&names).map_err(|error| error_chain(&error))?;
    let mut maps = plan(&files, split_bytes);
    let answer = QueryJob::plan_aggregation(aggregation, hints, &files, &mut maps, 2)
        .map_err(|error| error_chain(&error))?;
    let work = dir.path().join("_work");
    fs::create_dir(&work).unwrap();
    let job = LocalJob {
        program: &answer,
        maps: &maps,
        reduces: 2,
        workers: 2,
        memory_bytes: 4 << 20,
        skip_bad_records: false,
        output: dir.path(),
        work: &work,
    };
    run(&job, &Progress::default()).map_err(|error| error_chain(&error))?;
    let read = |reduce| fs::read_to_string(dir.path().join(output_name(reduce))).unwrap();
    let output = [read(0), read(1)].concat();
    let mut lines: Vec<&str> = output.split_inclusive('\n').collect();
    lines.sort_by_key(|line| line.trim_start_matches('"'));
    Ok(lines.concat())
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn concatenated_files_lose_their_byte_order_marks() {
    let count = Query { function: Function::Count, of: None, ..sum() };
    let (mut bare, by_position) =
        (ReadOptions::default(), Query { by: vec!["1".into()], ..count.clone() });
    bare.basic.has_no_header = true;
    for (file, options, query) in [
        ("city,note\nOslo,a\n", &ReadOptions::default(), &count),
        ("\"city\",\"note\"\r\n\"Oslo\",\"a\"\"b\"\r\n", &ReadOptions::default(), &count),
        ("{\"city\":\"Oslo\"}\n", &ReadOptions::default(), &count),
        ("Oslo,a\n", &bare, &by_position),
        ("\"Oslo\",\"a\nb\"\n", &bare, &by_position),
    ] {
        let text = format!("\u{feff}{file}").repeat(70);
        for split_bytes in [1 << 20, 100] {
            let actual = run_query_with(options, query, &[text.as_bytes()], split_bytes);
            assert_eq!(actual.as_deref(), Ok("Oslo,70\n"), "{file}, parts of {split_bytes}");
        }
    }
}

#[test]
fn result_is_independent_of_export_format() {
    // With a different separator, the quoted comma no longer needs its quotes.
    let cells =
        |separator: &str| CLEAN.replace(", FR", "~ FR").replace(',', separator).replace('~', ",");
    let comma = cells(";").replace('.', ",");
    let forms: &[(&str, Vec<u8>)] = &[
        ("plain", CLEAN.into()),
        ("Windows", CLEAN.replace('\n', "\r\n").into()),
        ("CR line endings", CLEAN.replace('\n', "\r").into()),
        ("no newline at the end", CLEAN.trim_end().into()),
        ("byte-order mark", format!("\u{feff}{CLEAN}").into()),
        ("UTF-16", utf16(&CLEAN.replace('\n', "\r\n"))),
        ("decomposed accents", CLEAN.replace('ö', "o\u{308}").into()),
        ("semicolons", cells(";").into()),
        ("tabs", cells("\t").into()),
        ("pipes", cells("|").into()),
        ("Excel sep= line", format!("sep=;\r\n{}", cells(";")).into()),
        ("decimal commas", comma.clone().into()),
        ("thousands with points", comma.replace("2029", "2.029").replace("1548", "1.548").into()),
        ("thousands with blanks", comma.replace("2029", "2\u{a0}029").into()),
        ("thousands with commas", CLEAN.replace("2029.5", "\"2,029.5\"").into()),
        ("exponents", CLEAN.replace("2029.5", "2.0295E+03").into()),
        ("blanks", CLEAN.replace(",Köln,", ", Köln ,").replace(",ok", ", \"ok\"").into()),
        ("header case", CLEAN.replace("city,amount", " CITY , Amount ").into()),
        ("titles", format!("Sales \"2026\n\n{CLEAN}").into()),
        ("groups of columns", format!("what,,how much,\n{CLEAN}").into()),
        ("empty rows", CLEAN.replace("2,B", ",,,\n  \n\n2,B").into()),
        (
            "a column without a name",
            CLEAN.replace("note\n", "note,\n").replace("ok\n", "ok,\n").into(),
        ),
        ("Hive", cells("\x01").into()),
        ("backslash escapes", CLEAN.replace("\"\"no\"\"", "\\\"no\\\"").into()),
        ("comments", format!("# a, b, c, d\n{}", CLEAN.replace("2,B", "# e\n# f, g\n2,B")).into()),
        ("repeated header", format!("{CLEAN}{}", "id,city,amount,note\n").into()),
        ("missing numbers", format!("{CLEAN}7,Köln,NULL,\n8,Köln,,\n9,Köln,n/a,\n").into()),
    ];
    for (form, bytes) in forms {
        for split_bytes in [1 << 20, 60, 17] {
            let actual = run_query(&sum(), &[bytes], split_bytes);
            assert_eq!(actual.as_deref(), Ok(RESULT), "{form}, parts of {split_bytes}");
        }
    }
}

#[test]
fn ambiguous_input_is_rejected_with_location() {
    let with = |from: &str, to: &str| CLEAN.replace(from, to).into_bytes();
    let forms: &[(Vec<u8>, &[&str])] = &[
        (with("12.70", "$12.70"), &["line 4", "`$12.70`", "currency"]),
        (with("12.70", "12.7 kg"), &["line 4", "`12.7 kg`", "is not a number"]),
        (with("12.70", "NaN"), &["line 4", "`NaN`"]),
        (with("12.70", "12,70"), &["line 4", "5 cells", "4 columns"]),
        (with("12.70", "\"12,70\""), &["`12,70`", "line 4", "decimal comma"]),
        (with("2,Bergen,12.70,ok", "2,Bergen"), &["line 4", "--fill-rows"]),
        (with("said \"\"no\"\"", "said \"no\""), &["line 5", "closing quote"]),
        (with("\"a;b\"", "\"a;b"), &["line 8", "unterminated"]),
        (with("6,Bergen,0.2,\"a;b\"", "Total:,,3491,"), &["line 8", "--keep-totals"]),
        (with("6,Bergen,0.2,\"a;b\"", ",,3491,"), &["line 8", "--keep-totals"]),
        (with("6,Bergen,0.2,\"a;b\"", ",Total,3491,"), &["line 8", "--skip-totals"]),
        (format!("{CLEAN}Total,all,3491,EUR\n\n").into(), &["line 9", "--skip-totals"]),
        (format!("{CLEAN}Total sales,,3491,\n").into(), &["line 9", "--skip-totals"]),
        (format!("{CLEAN}East Total,,3491,\n").into(), &["line 9", "--skip-totals"]),
        (format!("{CLEAN}Gesamtergebnis,,3491,\n").into(), &["line 9", "--skip-totals"]),
        (with("2,B", "Total,B"), &["line 4", "--skip-totals", "--keep-totals"]),
        (format!("# a\n{}", CLEAN.replace("2,B", "# 2,B")).into(), &["line 5", "--no-comments"]),
        (with("2,Bergen,12.70,ok", "#2,Bergen"), &["line 4", "--no-comments"]),
        (with("ok\n3", "o\0k\n3"), &["line 4", "NUL", "--encoding"]),
        (with("2,B", "# 2,B"), &["line 4", "--comment", "--no-comments"]),
        (format!("{CLEAN}id,amount,city,note\n").into(), &["line 9", "another order"]),
        (b"id,area\n2,farm\namount,city\n4,5\n".into(), &["no column", "--header-line 3"]),
        (with("city", "town"), &["no column `city`", "`town`"]),
        (with("note", "City").to_vec(), &[]),
        (with("id,", "city,"), &["columns 1 and 2"]),
        (with("id,city", "City,CITY"), &["columns 1 and 2"]),
        (CLEAN.chars().map(|c| c as u8).collect(), &["line 2", "UTF-8", "latin1"]),
        (b"city;amount\nKoeln;1.234\n".into(), &["`1.234`", "line 2", "--decimal"]),
        (b"".into(), &["empty"]),
    ];
    for (bytes, expected) in forms {
        let actual = run_query(&sum(), &[bytes], 1 << 20);
        let Err(message) = &actual else {
            assert_eq!((actual.as_deref(), expected.len()), (Ok(RESULT), 0));
            continue;
        };
        assert!(expected.iter().all(|part| message.contains(part)), "{expected:?}: {message}");
    }
}

#[test]
fn combines_files_with_different_layouts() {
    let jsonl = "{\"amount\": 0.25, \"x\": {\"city\": 1}, \"city\": \"K\\u00f6ln\"}\n\
                 {\"city\": \"Bergen\", \"amount\": \"1e1\"}\n{\"city\": null}\n";
    let reordered = "amount;city\n1,5;Bergen\n";
    let actual = run_query(&sum(), &[CLEAN.as_bytes(), jsonl.as_bytes()], 50);
    let expected = ",\nBergen,23\nKöln,1448.75\n\"Lyon, FR\",2029.5\n";
    assert_eq!(actual.as_deref(), Ok(expected));
    let actual = run_query(&sum(), &[CLEAN.as_bytes(), reordered.as_bytes()], 50);
    assert_eq!(actual, Ok(RESULT.replace("13", "14.5")));
}

#[test]
fn decimal_mark_comes_from_the_same_table() {
    let (comma, unclear) = (b"amount;city\n1,5;Bergen\n", b"city;amount\nBergen;1.000\n");
    let message = run_query(&sum(), &[comma, unclear], 50).unwrap_err();
    assert!(message.contains("in-1.csv: line 2") && message.contains("--decimal"), "{message}");
    let json = b"{\"city\":\"Bergen\",\"amount\":1.125}\n";
    assert_eq!(run_query(&sum(), &[comma, json], 50).as_deref(), Ok("Bergen,2.625\n"));
    // The only evidence is in another split, far beyond the sampled rows.
    let late = format!("city;amount\na;1.000\n{}a;0,5\n", "a;0\n".repeat(100_000));
    assert_eq!(run_query(&sum(), &[late.as_bytes()], 150_000).as_deref(), Ok("a,1000.5\n"));
}

#[test]
fn accepts_ordinary_input() {
    let late_key = format!("{}{{\"v\":4}}\n", "{\"other\":1}\n".repeat(30_000));
    let tiny = format!("0.{}205", "0".repeat(27));
    let cases: [(Function, &str, &[&str], &str); 14] = [
        (Function::Count, "label", &["id,label\n1,label\n2,bug\n"], "2"),
        (
            Function::Count,
            "v",
            &["k,v\n1,None\n2,-\n3,NA\n4,\n", "{\"v\":\"NA\"}\n{\"v\":null}\n"],
            "3",
        ),
        (Function::Sum, "2025", &["country,2024,2025\na,1,2\nb,3,4\n"], "6"),
        (Function::Sum, "v", &["", "k,v\na,1\n", "k,v\n"], "1"),
        (Function::Sum, "v", &[&late_key], "4"),
        (Function::Sum, "v", &["k,v\ntotally,1\nShell,2\nTotalEnergies,4\nBP,8\n"], "15"),
        (Function::Sum, "v", &["k,v\n#f00,1\n#0f0,2\n"], "3"),
        (Function::Sum, "v", &["v\n1e300\n4.1e-28\n-1e300\n-4.1e-28\n2\n"], "2"),
        (Function::Average, "v", &["v\n4.1e-28\n0\n"], &tiny),
        (Function::Maximum, "v", &["v\n2025-02-01\n2025-02-01T00:30+01:00\n"], "2025-02-01"),
        (Function::Maximum, "v", &["v\n02/03/2025\n01/13/2025\n"], "02/03/2025"),
        (Function::Minimum, "v", &["v\n31.12.2024\n01.01.2025\n"], "31.12.2024"),
        (Function::Minimum, "v", &["v\npear\n\"apple, red\"\nNA\n"], "\"apple, red\""),
        (Function::Maximum, "v", &["v\n9\n10\n-\n"], "10"),
    ];
    for (function, column, files, expected) in cases {
        let query = Query { function, by: Vec::new(), of: Some(column.into()) };
        let files: Vec<&[u8]> = files.iter().map(|file| file.as_bytes()).collect();
        assert_eq!(run_query(&query, &files, 1 << 20), Ok(format!("{expected}\n")));
    }
}

#[test]
fn never_compares_values_in_a_misleading_order() {
    let query = Query { function: Function::Maximum, by: Vec::new(), of: Some("v".into()) };
    for (files, flag) in [
        (&["v\n$5\n$12\n"][..], "--type"),
        (&["v\n5 Jan 2025\n1 Feb 2025\n"], "--type"),
        (&["v\noops\n12\n"], "--bad-rows"),
        (&["v\nNaN\n"], "--bad-rows"),
        (&["v\n01/02/2025\n"], "--dates"),
        (&["v\n12/1/19\n"], "--dates"),
        (&["v\n1\n", "v\nword\n"], "--type"),
        (&["v\nv\n"], "--repeated-headers"),
        (&["{\"w\":1}\n"], "no column `v`"),
    ] {
        let bytes: Vec<&[u8]> = files.iter().map(|file| file.as_bytes()).collect();
        let message = run_query(&query, &bytes, 1 << 20).expect_err(flag);
        assert!(message.contains(flag), "{files:?}: {message}");
    }
}

#[test]
fn decodes_a_part_planned_by_a_released_version() {
    let (_dir, mut files) = super::input_file(b"M\xfcller\n");
    files[0].codec = serde_json::from_str("\"Latin1\"").unwrap();
    assert_eq!(super::sequential(&Compiled(WordCount), &files), "Müller 1\n".as_bytes());
}

/// A coordinator's journal may hold a job that a released version planned.
#[test]
fn runs_a_job_planned_by_a_released_version() {
    let planned = r#"{"question":{"function":"Sum","by":["k"],"of":"v"},"reduces":1,"tables":{
        "columns":["k","v"],"hints":{"format":null,"has_no_header":false,"decimal":null,
        "has_no_quotes":false,"fills_rows":false,"keeps_totals":false},"layouts":[{"shape":{"Cells":
        {"separator":59,"width":2,"places":[0,1],"names":["k","v"]}},"begin":4}],"files":[0],
        "lines":{}}}"#;
    let job: QueryJob = serde_json::from_str(planned).unwrap();
    let (_dir, files) = super::input_file(b"k;v\na;1.000\na;0,5\n");
    assert_eq!(super::sequential(&job, &files), b"a,1000.5\n");
}

#[test]
fn computes_each_aggregate() {
    let result_of = |function, by: &[&str], of: Option<&str>| {
        let by = by.iter().map(|column| (*column).to_owned()).collect();
        let query = Query { function, by, of: of.map(str::to_owned) };
        run_query(&query, &[CLEAN.as_bytes()], 40).unwrap()
    };
    assert_eq!(result_of(Function::Count, &["city"], None), "Bergen,3\nKöln,2\n\"Lyon, FR\",1\n");
    assert_eq!(result_of(Function::Count, &[], None), "6\n");
    assert_eq!(result_of(Function::Average, &[], Some("amount")), "581.833333333333\n");
    assert_eq!(
        result_of(Function::Minimum, &["note"], Some("3")),
        result_of(Function::Minimum, &["4"], Some("amount"))
    );
    let greatest = result_of(Function::Maximum, &["city", "2"], Some("id"));
    assert_eq!(greatest, "Bergen,Bergen,6\nKöln,Köln,3\n\"Lyon, FR\",\"Lyon, FR\",4\n");
    let numbered = Query { by: vec!["1".into()], of: Some("2".into()), ..sum() };
    let hints = TableOptions {
        decimal: Some(DecimalMark::Comma),
        has_no_header: true,
        ..TableOptions::default()
    };
    let actual = run_query_with(&hints.into(), &numbered, &[b"a;1.234\na;0,5\n"], 5);
    assert_eq!(actual.as_deref(), Ok("a,1234.5\n"));
}

#[test]
fn numeric_first_row_is_not_a_header() {
    let count_by = |by: &[&str]| Query {
        function: Function::Count,
        by: by.iter().map(|column| (*column).to_owned()).collect(),
        of: None,
    };
    for (query, file) in [
        (count_by(&[]), "A,1.5\nB,2.5\n"),
        (count_by(&["1"]), "A,1.5\nB,2.5\n"),
        // The column numbers also occur as values in the second row.
        (count_by(&["1", "2"]), "name,2019,2020\na,1,2\n"),
    ] {
        let message = run_query(&query, &[file.as_bytes()], 1000).expect_err(file);
        assert!(message.contains("--no-header"), "{message}");
    }
    let table = "name,what\na;b;c;d;e;f,7\nb,7\n";
    assert_eq!(run_query(&count_by(&["2"]), &[table.as_bytes()], 1000).as_deref(), Ok("7,2\n"));
}

#[test]
fn nested_key_is_refused_even_with_fill_rows() {
    let query = Query { by: vec!["user.id".into()], ..sum() };
    for fills_rows in [false, true] {
        let options = TableOptions { fills_rows, ..TableOptions::default() }.into();
        let run = |row: &str| run_query_with(&options, &query, &[row.as_bytes()], 1000);
        let error = run(r#"{"user":{"id":7},"amount":1}"#).unwrap_err();
        assert!(error.contains("nested keys") && !error.contains("--fill-rows"), "{error}");
        assert_eq!(run(r#"{"user":{"id":7},"amount":1,"user.id":7}"#).as_deref(), Ok("7,1\n"));
    }
}
