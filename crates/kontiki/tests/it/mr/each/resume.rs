//! `kontiki mr each`: second runs over edited lists and files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use crate::mr::scaled;
use crate::mr::support::directory::Directory;

#[test]
fn files_are_recognized_under_any_path() {
    let dir = Directory::with_files(&[("data/a", "1\n"), ("data/b", "2\n"), ("code/x", "")]);
    let (printed, warnings) = dir.succeed(
        "each() { mr each --quiet --output out --input \"$@\" -- cat; }; ln -s data link
         for path in data ./data \"$PWD/data/\" link code/../data; do each \"$path\"; done
         rm out/mr-out-2; each data --code code --keep-results; mr cat out",
    );
    assert_eq!((&*printed, &*warnings), ("1\n2\n", ""));
}

#[test]
fn directory_includes_underscores_but_no_metadata_or_own_files() {
    let dir = Directory::with_files(&[("in/_DSC1.jpg", ""), ("in/a", ""), ("in/.hidden", "")]);
    let each = "mr each --quiet --output in/out --logs in/logs --input";
    let (printed, warnings) = dir.succeed(&format!(
        "{each} in -- echo; {each} in -- echo; {each} in/* -- echo
         mr each --input in/out --output next -- cat; mr cat next"
    ));
    assert_eq!(printed, "in/_DSC1.jpg\nin/a\n");
    assert!(warnings.contains("in/.hidden") && !warnings.contains("--prune"), "{warnings}");
    let (printed, _) =
        dir.succeed("mr each --input \"file://$PWD/in\" --output in/out2 --dry-run -- x {/}");
    assert!(printed.contains("_DSC1") && !printed.contains("_items"), "{printed}");
}

#[test]
fn empty_list_prunes_nothing() {
    let dir = Directory::with_files(&[]);
    let each = "mr each --items - --output out --prune -- echo";
    dir.succeed(&format!("echo a | {each}"));
    dir.fail(&format!("false | {each}"), &["the list is empty"]);
    assert_eq!(dir.succeed("mr cat out"), ("a\n".to_owned(), String::new()));
}

#[test]
fn command_that_edits_its_input_is_not_repeated() {
    let dir = Directory::with_files(&[("a", ""), ("b", ""), ("list", "a\nb\nb\n")]);
    let each = "mr each --items list --output out -j 1 -- sh -c 'echo x >>$1' sh";
    assert_eq!(dir.succeed(&format!("{each}; {each}; cat a b")).0, "x\nx\nx\n");
    assert_eq!(dir.succeed(&format!("echo new >a; {each}; {each}; cat a")).0, "new\nx\n");
}

#[test]
fn changed_items_run_again_and_deleted_ones_keep_their_output() {
    let dir = Directory::with_files(&[("a", "1\n"), ("b", "2\n"), ("list", "a\nb\n")]);
    let each = "mr each --items list --output out -- cat";
    assert_eq!(dir.succeed(&format!("{each}; echo 10 >a; rm b; {each}; mr cat out")).0, "10\n2\n");
}

#[test]
fn results_of_changed_code_need_a_decision() {
    let dir = Directory::with_files(&[("f", "echo old $1"), ("list", "a\n")]);
    let each = |flag: &str| format!("mr each --items list --output out --code . {flag} -- sh f");
    let result = |flag| dir.succeed(&format!("{}; mr cat out", each(flag))).0;
    assert_eq!(result(""), "old a\n");
    dir.write("list", "a\nb\n");
    dir.write("__pycache__/f.pyc", "");
    assert_eq!(result(""), "old a\nold b\n");
    dir.write("f", "echo new $1");
    for refused in [each(""), each("--dry-run"), each("").replace("--code .", "")] {
        dir.fail(&refused, &["--rerun-changed", "--keep-results"]);
    }
    assert_eq!(dir.succeed(&each("--dry-run --rerun-changed")).0.lines().count(), 2);
    assert_eq!(result("--rerun-changed"), "new a\nnew b\n");
    dir.write("f", "echo newest $1");
    assert_eq!([result("--keep-results"), result("")], ["new a\nnew b\n"; 2]);
}

#[test]
fn files_written_beside_the_code_survive_a_kill() {
    let script = "#!/bin/sh\n[ $1 != \"$STOP\" ] || { kill -9 $PPID; exit; }\n\
                  mkdir -p sub; echo $1 >sub/$1; echo $1 >>shipped\n";
    let dir =
        Directory::with_files(&[("list", "a\nb\n"), ("code/run", script), ("code/shipped", "")]);
    let each = "mr each --items list --output out --code code -j 1 --quiet -- run";
    dir.fail(&format!("export STOP=b; {each}"), &[]);
    let (printed, warnings) =
        dir.succeed(&format!("{each}; cd out/_files; cat sub/* shipped shipped.~1~"));
    assert!(printed == "a\nb\nb\na\n" && warnings.contains("out/_files"), "{printed}{warnings}");
    assert!(!dir.path("out/_files/run").exists() && !dir.path("out/_code").exists());
}

/// The files are those that release 0.3.0 (97f334e2) leaves after its second item has failed.
#[test]
fn output_of_release_0_3_resumes() {
    let dir = Directory::with_files(&[
        ("in/a", "new\n"),
        ("in/b", "b\n"),
        ("out/_command", r#"{"words":["cat"],"column_separator":null}"#),
        ("out/_items", "in/a\nin/b\n"),
        ("out/_incomplete", ""),
        ("out/_failed/2", "in/b\n`cat` ended with exit status: 1\n"),
        ("out/mr-out-1", "old\n"),
    ]);
    let each = || dir.succeed("mr each --quiet --input ./in --output out -- cat; mr cat out");
    assert_eq!(each(), ("old\nb\n".into(), String::new()));
    dir.succeed("touch -t 203701010000 in/a");
    assert_eq!(each(), ("new\nb\n".into(), String::new()));
    dir.fail("mr each --input in --output out -- echo", &["another command"]);
    assert_eq!(dir.succeed("mr cat out").1, "", "a rejected run leaves the output complete");
}

#[test]
fn output_of_release_0_3_keeps_its_syntax() {
    let dir = Directory::with_files(&[
        ("list", "a\n\"b\"\n"),
        ("out/_command", r#"{"words":["echo","{%}"],"column_separator":","}"#),
        ("out/_items", "a\n"),
        ("out/mr-out-1", "{%} a\n"),
    ]);
    let (printed, warnings) =
        dir.succeed("mr each --items list --colsep , --output out -- echo {%}; mr cat out");
    assert!(
        printed == "{%} a\n{%} \"b\"\n" && warnings.contains("stay literal"),
        "{printed}{warnings}"
    );
}

const FILES: [&str; 5] = ["a", "b c", "_d", "sub/a", "sub/e"];

/// A command that prints its file's first line. For the file `$STOP`, it sends `$SIGNAL` to the
/// driver and fails.
const SCRIPT: &str = r#"case $1 in *data/"$STOP") kill -s $SIGNAL $PPID; exit 1;; esac
read -r line <"$1"; echo "$line"; echo "$line" >>$LOG
[ $EDITS = false ] || echo edited >>"$1""#;

/// Some edits, and the run after them.
#[derive(Debug, Clone)]
struct Round {
    /// The files on the list, in order.
    listed: Vec<&'static str>,
    rewritten: Vec<&'static str>,
    prefix: &'static str,
    prunes: bool,
    /// The file at which the run is interrupted, and the signal. CONT only fails the item.
    stop: Option<(&'static str, &'static str)>,
}

fn round() -> impl Strategy<Value = Round> {
    use prop::sample::{select, subsequence};
    let edits = (subsequence(&FILES, 1..=5).prop_shuffle(), subsequence(&FILES, 0..=2));
    let stop = prop::option::of((select(&FILES), select(&["KILL", "TERM", "CONT"])));
    (edits, select(&["", "./", "data/../"]), any::<bool>(), stop).prop_map(
        |((listed, rewritten), prefix, prunes, stop)| Round {
            listed,
            rewritten,
            prefix,
            prunes,
            stop,
        },
    )
}

/// Returns the committed outputs, each of which is `FILE:VERSION`.
fn committed(dir: &Directory) -> BTreeSet<String> {
    let names = fs::read_dir(dir.path("out")).into_iter().flatten().flatten();
    let parts = names.filter(|entry| entry.file_name().to_string_lossy().starts_with("mr-out-"));
    let mut lines = BTreeSet::new();
    for part in parts {
        let text = fs::read_to_string(part.path()).expect("read");
        assert!(lines.insert(text.trim_end().to_owned()), "two outputs of {text}");
    }
    lines
}

fn check_rounds(rounds: &[Round], uses_list: bool, edits_input: bool) {
    let dir = Directory::with_files(&[("run.sh", SCRIPT)]);
    let mut contents = BTreeMap::new();
    for (number, round) in (0..).zip(rounds) {
        for file in if number == 0 { &FILES[..] } else { &round.rewritten } {
            // The size stays and the time goes back, as when an archive is unpacked.
            let (path, content) = (format!("data/{file}"), format!("{file}:{number}"));
            dir.write(&path, &format!("{content}\n"));
            let time = UNIX_EPOCH + Duration::from_secs(1_000_000 - number);
            File::open(dir.path(&path)).and_then(|file| file.set_modified(time)).expect("set");
            contents.insert(*file, content);
        }
        let fresh: BTreeSet<String> =
            round.listed.iter().map(|file| contents[file].clone()).collect();
        let paths = |prefix: &str| {
            round
                .listed
                .iter()
                .map(|file| format!("'{prefix}data/{file}'"))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let mut each = match uses_list {
            true => format!("printf '%s\\n' {} | mr each --items -", paths("")),
            false => format!("mr each --input {}", paths(round.prefix)),
        };
        each += if round.prunes { " --prune" } else { "" };
        // A command that outlived a kill could edit its file in the next round.
        each += if edits_input { " -j 1" } else { " -j 2" };

        let before = committed(&dir);
        let (planned, _) = dir.succeed(&format!("{each} --output out --dry-run -- sh run.sh"));
        let (stop, signal) = round.stop.unwrap_or_default();
        let log = format!("ran-{number}");
        dir.write(&log, "");
        let mut shell = dir.shell(&format!("{each} --output out --quiet -- sh run.sh"));
        shell.envs([
            ("STOP", stop),
            ("SIGNAL", signal),
            ("EDITS", &edits_input.to_string()),
            ("LOG", &log),
        ]);
        let run = shell.output().expect("a shell");
        let (after, warnings) = (committed(&dir), String::from_utf8_lossy(&run.stderr));

        let is_listed =
            |line: &String| round.listed.iter().any(|file| line.starts_with(&format!("{file}:")));
        let may_go = |line| {
            if is_listed(line) { !fresh.contains(line) } else { round.prunes }
        };
        assert!(before.difference(&after).all(may_go), "an output was deleted unasked");
        assert!(
            dir.read(&log).lines().all(|line| !before.contains(line)),
            "a command was repeated"
        );
        if !run.status.success() {
            assert!(round.stop.is_some() && dir.path("out/_incomplete").exists(), "{warnings}");
            continue;
        }
        assert_eq!(planned.lines().count(), dir.read(&log).lines().count(), "{planned}");
        assert_eq!(after.iter().filter(|line| is_listed(line)).count(), fresh.len());
        assert!(fresh.is_subset(&after), "{after:?} instead of {fresh:?}: {warnings}");
        let unlisted = after.len() - fresh.len();
        let is_reported =
            !round.prunes && warnings.contains(&format!("listed ({unlisted} in all)"));
        assert!(unlisted == 0 || is_reported, "{after:?} instead of {fresh:?}: {warnings}");
        assert_eq!(after == fresh, warnings.is_empty(), "{warnings}");
    }
}

#[test]
#[ignore = "slow"]
fn second_run_equals_a_fresh_one_or_reports_the_difference() {
    let config = Config {
        cases: scaled(60, 12),
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    };
    let cases = (prop::collection::vec(round(), 4..8), any::<[bool; 2]>());
    let result = TestRunner::new(config).run(&cases, |(rounds, [uses_list, edits_input])| {
        check_rounds(&rounds, uses_list, edits_input);
        Ok(())
    });
    result.expect("the property holds");
}
