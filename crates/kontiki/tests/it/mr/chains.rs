//! Jobs that read the output of other jobs.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::scaled;
use super::support::directory::Directory;
use crate::support::PREVIOUS_VERSION;

/// Words that resemble headers, totals and nulls.
const WORDS: [&str; 8] = ["oslo", "köln", "Total", "total", "word", "count", "NA", "sum"];

/// A kind of job. Each reads and writes lines that start with a word.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Wc,
    Top,
    Indexer,
    Grep,
    Sort,
    Streaming,
    MapOnly,
    Rows,
    Hadoop,
    Table,
    Each,
}

const KINDS: [Kind; 11] = {
    use Kind::{Each, Grep, Hadoop, Indexer, MapOnly, Rows, Sort, Streaming, Table, Top, Wc};
    [Wc, Top, Indexer, Grep, Sort, Streaming, MapOnly, Rows, Hadoop, Table, Each]
};

/// The names and lines of a job's input files.
type Files = Vec<(String, Vec<String>)>;

impl Kind {
    fn command(self, input: &str, output: &str, reduces: u32) -> String {
        // Only the original files need the option.
        let header = if input == "in" { "--no-header --keep-totals" } else { "" };
        let job = match self {
            Self::Wc => format!("wc --reduces {reduces}"),
            Self::Top => "top --top 1000".to_owned(),
            Self::Indexer => format!("indexer --reduces {reduces}"),
            Self::Grep => format!("grep --pattern o --reduces {reduces}"),
            Self::Sort => format!("sort --reduces {reduces}"),
            Self::Streaming => format!("--mapper cat --reducer cat --reduces {reduces}"),
            Self::MapOnly => "--mapper cat --reduces 0".to_owned(),
            Self::Rows => {
                format!("--columns 1 {header} --mapper cat --reducer cat --reduces {reduces}")
            }
            Self::Table => format!("count --by 1 {header} --reduces {reduces}"),
            Self::Each => {
                return format!("mr each --quiet --input {input} --output {output} -- cat");
            }
            Self::Hadoop => {
                return format!(
                    "mr streaming -input {input} -output {output} -mapper cat -reducer cat \
                     -numReduceTasks {reduces}"
                );
            }
        };
        format!("mr run {job} --quiet --input {input} --output {output}")
    }

    /// Computes the job's sorted lines sequentially, without Kontiki.
    fn model(self, files: &Files) -> Vec<String> {
        let lines = files.iter().flat_map(|(_, lines)| lines);
        let first = |line: &String| words(line).next().expect("a word").to_owned();
        // The file of each occurrence of each word.
        let mut occurrences: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let per_line = if self == Self::Table { 1 } else { usize::MAX };
        for (name, lines) in files {
            for word in lines.iter().flat_map(|line| words(line).take(per_line)) {
                occurrences.entry(word).or_default().push(name);
            }
        }
        let groups = occurrences.into_iter();
        let mut result: Vec<String> = match self {
            Self::Wc | Self::Top => {
                groups.map(|(word, all)| format!("{word} {}", all.len())).collect()
            }
            Self::Table => groups.map(|(word, all)| format!("{word},{}", all.len())).collect(),
            Self::Indexer => groups
                .map(|(word, mut names)| {
                    names.dedup();
                    format!("{word} {} {}", names.len(), names.join(","))
                })
                .collect(),
            Self::Grep => lines.filter(|line| line.contains('o')).cloned().collect(),
            Self::Rows => lines.map(first).collect(),
            Self::Sort | Self::Streaming | Self::MapOnly | Self::Hadoop | Self::Each => {
                lines.cloned().collect()
            }
        };
        result.sort();
        result
    }

    /// Runs the job, compares its output with the model, and returns its stderr.
    fn check(self, dir: &Directory, input: &str, output: &str, reduces: u32) -> String {
        let (_, stderr) = dir.succeed(&self.command(input, output, reduces));
        let actual = Self::Sort.model(&read_files(dir, output));
        assert_eq!(actual, self.model(&read_files(dir, input)), "{self:?} over {input}");
        stderr
    }
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|character: char| !character.is_alphabetic()).filter(|word| !word.is_empty())
}

/// Reads a directory's data files, without the tab that Hadoop puts after a lone key.
fn read_files(dir: &Directory, name: &str) -> Files {
    let entries = std::fs::read_dir(dir.path(name)).expect("a directory").flatten();
    let mut files: Files = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|file| !file.starts_with(['.', '_']))
        .map(|file| {
            let path = format!("{name}/{file}");
            let lines = dir.read(&path).lines().map(|line| line.trim_end().to_owned()).collect();
            (path, lines)
        })
        .collect();
    files.sort();
    files
}

/// Calls `test` with seeded random files in `in`, and a number of reduce tasks.
fn with_random_input(cases: u32, test: impl Fn(&Directory, u32)) {
    let files = prop::collection::vec(prop::collection::vec(select(&WORDS[..]), 1..9), 2..5);
    let config = ProptestConfig {
        cases,
        failure_persistence: None,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let inputs = (files, select(&["\t", ",", ";"][..]), select(&["", "n"][..]), 2..5_u32);
    let result = runner.run(&inputs, |(files, delimiter, prefix, reduces)| {
        let dir = Directory::with_files(&[]);
        for (number, words) in files.iter().enumerate() {
            let lines: Vec<_> =
                words.iter().map(|word| format!("{word}{delimiter}{prefix}{number}\n")).collect();
            dir.write(&format!("in/{number}"), &lines.concat());
        }
        test(&dir, reduces);
        Ok(())
    });
    result.expect("all chains match the model");
}

#[test]
#[ignore = "slow"]
fn every_job_reads_the_output_of_every_other() {
    with_random_input(scaled(4, 1), |dir, reduces| {
        for first in KINDS {
            let middle = format!("{first:?}");
            first.check(dir, "in", &middle, reduces);
            for second in KINDS {
                let stderr = second.check(dir, &middle, &format!("{middle}-{second:?}"), reduces);
                assert!(!stderr.contains("warning"), "{first:?} into {second:?}: {stderr}");
            }
        }
    });
}

#[test]
fn every_job_reports_incomplete_input() {
    with_random_input(scaled(4, 1), |dir, reduces| {
        let each = r#"mr each --input in --output failed -- sh -c '[ -e ok -o "$1" != in/1 ] && cat "$1"' sh {}"#;
        dir.fail(each, &["failed"]);
        // These jobs kill their own driver. The second has no part, and is beside a finished one.
        dir.write("die", "[ \"$1\" = in/0 ] && exec cat in/0; kill -9 $(cat pid)");
        for job in [
            "each --jobs 1 --input in --output killed -- sh die",
            "run --mapper 'sh die' --workers 1 --reduces 0 --input in --output all/killed",
        ] {
            dir.fail(&format!("echo $$ >pid; exec \"$K\" mr {job}"), &[]);
        }
        Kind::Sort.check(dir, "in", "all/done", reduces);
        for kind in KINDS {
            let job = kind.command("failed", &format!("{kind:?}"), reduces);
            dir.fail(&job, &["failed have failed or have not run", "--allow-partial"]);
            let job = job.replace("--quiet", "--quiet --allow-partial");
            let (_, stderr) = dir.succeed(
                &job.replace("-input failed -o", "-D kontiki.allow.partial=true -input failed -o"),
            );
            let actual = Kind::Sort.model(&read_files(dir, &format!("{kind:?}")));
            assert_eq!(actual, kind.model(&read_files(dir, "failed")), "{kind:?}");
            dir.fail(
                &Kind::Wc.command(&format!("{kind:?}"), "out", 1),
                &["failed, which had missing"],
            );
            assert!(stderr.contains("failed have failed or have not run"), "{kind:?}: {stderr}");
            let (_, stderr) = dir.succeed(&format!("mr cat {kind:?}"));
            assert!(stderr.contains("failed, which had missing"), "{kind:?}: {stderr}");
            for input in ["killed", "'killed/mr-out-*'", "all"] {
                // Hadoop does not read subdirectories.
                if (kind, input) != (Kind::Hadoop, "all") {
                    dir.fail(&kind.command(input, "out", reduces), &["killed is not complete"]);
                }
            }
        }
        dir.succeed(&format!("touch ok; {each}"));
        assert_eq!(Kind::Table.check(dir, "failed", "resumed", reduces), "");
    });
}

/// Returns the rows of a query's result.
fn query(dir: &Directory, query: &str) -> String {
    let (csv, _) = dir.succeed(&format!("mr run {query} --output-file -"));
    csv.lines().skip(1).collect::<Vec<_>>().join(" ")
}

#[test]
fn headers_in_outputs_are_never_guessed() {
    let dir = Directory::with_files(&[
        ("text/a", "k,v\nx,up\n"),
        ("text/b", "k,v\n#y,up\n"),
        ("numbers/a", "k,v\nx,1\ny,2\n"),
    ]);
    for input in ["text", "numbers"] {
        dir.succeed(&format!("rm -rf out; mr each --input {input} --output out -- cat"));
        dir.fail("mr run count --input out --output-file -", &["--header-line 1", "--no-header"]);
        assert_eq!(query(&dir, "count --header-line 1 --input out"), "2");
        assert_eq!(query(&dir, "count --of v --input out"), "2");
    }
    dir.succeed("mr run grep --pattern absent --input text --output none");
    assert_eq!(query(&dir, "count --input none"), "0");
    dir.succeed("mr run grep --pattern up --input text --output some; tar cf some.tar some");
    assert_eq!(query(&dir, "count --input some some.tar"), "4");
}

#[test]
fn bookkeeping_files_are_not_input() {
    let dir = Directory::with_files(&[("a b", "one\nbad\n")]);
    dir.succeed(
        "mr run --mapper \"awk '/bad/ {exit 1} 1'\" --reduces 0 --skip-bad-records --input a* --output skips
         mr each --input a* --output items -- cat; mr run indexer --input a* --output index",
    );
    assert_eq!(query(&dir, "count --input skips"), "1");
    assert_eq!(query(&dir, "count --input items/mr-out-1 items/_items"), "2");
    assert_eq!(query(&dir, "sum --by files --of count --input index"), "a b,2");
}

#[test]
fn numbers_and_dates_keep_their_meaning() {
    let dir = Directory::with_files(&[
        ("unclear", "kg;box\n1,250;a\n2,500;b\n"),
        ("de", "kg;box\n1.250;a\n1.250;a\n0,125;b\n"),
        ("eu", "shop,day\na,13/01/2025\na,01/12/2025\nc,02/11/2025\n"),
        ("us", "shop,day\nb,03/25/2025\n"),
    ]);
    for (first, second, expected) in [
        ("count --by kg --input unclear", "sum --of kg --decimal comma", Ok("3.75")),
        ("count --by kg --input unclear", "sum --of kg", Err("--decimal")),
        ("count --by kg --top 1 --input de", "sum --of kg", Ok("1250")),
        ("avg --of kg --decimal comma --input unclear", "sum --of 1 --decimal comma", Ok("1.875")),
        ("max --by shop --of day --input eu", "max --of max_day", Ok("01/12/2025")),
        ("max --by shop --of day --input eu us", "max --of max_day", Ok("2025-12-01")),
        ("count --by day --input eu us", "max --of day", Err("--dates")),
    ] {
        dir.succeed(&format!("rm -rf out; mr run {first} --output out"));
        let second = format!("{second} --input out");
        match expected {
            Ok(rows) => assert_eq!(query(&dir, &second), rows, "{first}"),
            Err(flag) => dir.fail(&format!("mr run {second} --output-file -"), &[flag]),
        }
    }
}

#[test]
fn ambiguous_numbers_stay_ambiguous_after_a_mapper() {
    let dir = Directory::with_files(&[("de", "k;v\na;1.250\n"), ("us", "k,v\na,1.250\n")]);
    for (rows, column) in [("--columns k,v", "2"), ("--json-rows", "v")] {
        dir.succeed(&format!(
            "rm -rf ./*-*; for table in de us; do
                 mr run {rows} --mapper cat --reduces 0 --input $table --output $table-rows
                 mr run --mapper cat --reducer cat --input $table-rows --output $table-joined
             done"
        ));
        let sum = format!("sum --of {column} --input");
        assert_eq!(query(&dir, &format!("{sum} us-joined")), "1.25");
        for input in ["de-rows", "de-joined"] {
            dir.fail(&format!("mr run {sum} {input} --output-file -"), &["--decimal comma"]);
            assert_eq!(query(&dir, &format!("{sum} {input} --decimal comma")), "1250");
        }
    }
}

#[test]
fn ambiguous_numbers_stay_ambiguous_after_items_and_aggregates() {
    for (table, expected) in [("k;v\na;1.250\n", None), ("k,v\na,1.250\n", Some("1.25"))] {
        let dir = Directory::with_files(&[("table", table)]);
        dir.succeed(
            "mr run --columns v,k --mapper cat --reduces 0 --input table --output rows
             mr each --input rows --output items -- cat
             mr run count --by v --input table --output groups
             mr run --columns v,count --mapper cat --reduces 0 --input groups --output keys
             mr run sort --input groups --output sorted",
        );
        for input in ["items", "keys", "sorted"] {
            let sum = format!("sum --of 1 --input {input}");
            match expected {
                Some(rows) => assert_eq!(query(&dir, &sum), rows),
                None => dir.fail(&format!("mr run {sum} --output-file -"), &["--decimal comma"]),
            }
        }
    }
}

#[test]
fn outdated_items_are_reported_downstream_until_repaired() {
    let dir = Directory::with_files(&[("in/a", "a\n"), ("in/b", "b\n")]);
    dir.succeed(
        "for list in in in/a; do mr each --input $list --output first -- cat; done
         mr each --allow-partial --input first --output second -- cat
         mr run sort --allow-partial --reduces 1 --input second --output third
         mr each --allow-partial --items third/mr-out-0 --output fourth -- echo",
    );
    dir.succeed(
        "mr each --prune --input in/a --output first -- cat
         mr each --prune --input first --output second -- cat",
    );
    assert_eq!(dir.succeed("mr cat second").1, "");
    assert!(dir.succeed("mr cat fourth").1.contains("fourth derives from first"));
}

#[test]
fn output_without_items_names_the_cause() {
    let dir = Directory::with_files(&[("none", ""), ("one", "a\n")]);
    dir.succeed("mr each --items none --output empty -- echo");
    dir.fail("mr each --items one --output failed -- false", &[]);
    for (input, cause) in [("empty", "list was empty"), ("failed", "no item has succeeded")] {
        dir.fail(&format!("mr cat {input}"), &[cause]);
        for kind in [Kind::Wc, Kind::Table, Kind::Each] {
            dir.fail(&kind.command(input, "out", 1), &[cause]);
        }
    }
}

/// The finished outputs in the releases' fixtures, each with the first cluster version that has it.
const OLD_OUTPUTS: [(u8, Kind, &str); 11] = [
    (1, Kind::Wc, "wc"),
    (1, Kind::Top, "top"),
    (1, Kind::Indexer, "indexer"),
    (1, Kind::Grep, "grep"),
    (1, Kind::Sort, "sort"),
    (1, Kind::Streaming, "streaming"),
    (1, Kind::MapOnly, "map-only"),
    (2, Kind::Hadoop, "hadoop"),
    (3, Kind::Rows, "rows"),
    (3, Kind::Table, "table"),
    (3, Kind::Each, "each"),
];

#[test]
#[ignore = "slow"]
fn reads_the_outputs_of_every_release() {
    for version in 1..=PREVIOUS_VERSION {
        let dir = &Directory::of_release(version);
        for (_, kind, old) in OLD_OUTPUTS.into_iter().filter(|(since, ..)| version >= *since) {
            println!("{old} of version {version}");
            Kind::Sort.check(dir, old, &format!("{old}-sorted"), 2);
            let rows = kind.model(&read_files(dir, "in")).len();
            assert_eq!(dir.succeed(&format!("mr cat {old}")).0.lines().count(), rows);
            // Without a descriptor, these parts look like those of any other program.
            let options = if kind == Kind::Hadoop { "--no-header --keep-totals" } else { "" };
            assert_eq!(query(dir, &format!("count {options} --input {old}")), rows.to_string());
        }
        if version >= 3 {
            dir.succeed("mr run avg --by k --of v --input localized.csv --output new");
            let sums = query(dir, "sum --of k --sum avg_v --decimal comma --input localized new");
            assert_eq!(sums, "2.5,2.25");
            assert_eq!(
                dir.succeed("mr cat --header new"),
                dir.succeed("mr cat --header localized")
            );
        }
    }
}
