//! Streaming jobs produce the same output as the equivalent shell pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use super::support::directory::Directory;
use super::{kontiki, merged_output, sorted};

const PYTHON_MAPPER: &str = "import re, sys
for line in sys.stdin.buffer:
    for word in re.findall(rb'[A-Za-z]+', line):
        sys.stdout.buffer.write(word + b'\\t1\\n')
sys.stderr.write('reporter:counter:words,lines seen,1\\n')
";

const PYTHON_REDUCER: &str = "import sys
word, count = None, 0
for line in sys.stdin.buffer:
    key, value = line.rstrip(b'\\n').split(b'\\t')
    if key != word:
        if word is not None:
            print(word.decode(), count, sep='\\t')
        word, count = key, 0
    count += int(value)
if word is not None:
    print(word.decode(), count, sep='\\t')
";

const AWK_MAPPER: &str = "awk '{ for (i = 1; i <= NF; i++) print length($i) \"\\t\" $i }'";
const AWK_REDUCER: &str =
    "awk -F '\\t' '{ seen[$1]++ } END { for (l in seen) print l \"\\t\" seen[l] }'";

/// Runs the same commands as a shell pipeline.
fn pipeline(input: &Path, mapper: &str, reducer: &str) -> Vec<u8> {
    let script = format!("cat {}/* | {mapper} | LC_ALL=C sort | {reducer}", input.display());
    let finished = Command::new("sh").args(["-c", &script]).output().expect("a shell");
    assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    sorted(&finished.stdout)
}

fn check(dir: &Path, name: &str, mapper: &str, reducer: &str) {
    let input = dir.join("input");
    let expected = pipeline(&input, mapper, reducer);
    assert!(!expected.is_empty());
    for mode in [&["--workers", "2"][..], &["--workers", "2", "--processes"]] {
        let output = dir.join(format!("{name}-{}", mode.len()));
        let mut run = Command::new(kontiki());
        run.args(["mr", "run", "--mapper", mapper, "--reducer", reducer, "--split-size", "5000"]);
        run.args(mode).arg("--quiet").arg("--input").arg(&input).arg("--output").arg(&output);
        let finished = run.output().expect("run kontiki");
        assert!(finished.status.success(), "{name}: {}", String::from_utf8_lossy(&finished.stderr));
        assert!(
            merged_output(&output) == expected,
            "{name} {mode:?}: differs from the shell pipeline"
        );
    }
}

fn input() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let mut generate = Command::new(kontiki());
    generate.args(["mr", "gen", "text", "--size", "20KiB", "--files", "2", "--output"]);
    assert!(generate.arg(dir.path().join("input")).status().expect("run kontiki").success());
    dir
}

#[test]
fn python_job_matches_shell_pipeline() {
    let dir = input();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).expect("a script");
        format!("python3 {}", path.display())
    };
    let mapper = file("map.py", PYTHON_MAPPER);
    let reducer = file("reduce.py", PYTHON_REDUCER);
    check(dir.path(), "python", &mapper, &reducer);
}

#[test]
fn awk_job_matches_shell_pipeline() {
    let dir = input();
    check(dir.path(), "awk", AWK_MAPPER, AWK_REDUCER);
}

fn run(arguments: &[&str], output: &Path) -> std::process::Output {
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "--quiet"]).args(arguments).arg("--output").arg(output);
    run.output().expect("run kontiki")
}

/// A mapper is found by its bare name, and reads a file shipped with the job. Each attempt has its
/// own working directory, isolated from other attempts.
#[test]
fn ships_files_with_job() {
    let dir = tempfile::tempdir().expect("a directory");
    let script = |name: &str, text: &str| {
        let path = dir.path().join("scripts").join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create the directory");
        fs::write(&path, text).expect("written");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(&path, mode).expect("set");
        path.to_string_lossy().into_owned()
    };
    let mapper = script(
        "map.sh",
        "#!/bin/sh\nset -e\n[ ! -e mine ]\n: >mine\nsleep 0.1\ngrep -v -x -F -f stop.txt\n",
    );
    let reducer = script("reduce.sh", "#!/bin/sh\nset -e\n[ ! -e mine ]\n: >mine\nuniq\n");
    let stop = script("stop.txt", "the\nand\n");
    let input = dir.path().join("input");
    let words = ["the", "sea", "and", "all", "sea"];
    let text: String = (0..500).map(|number| format!("{}\n", words[number % 5])).collect();
    fs::write(&input, text).expect("written");
    let files = format!("{mapper},{reducer}");
    let input = input.to_string_lossy();
    let job = [
        ["--mapper", "map.sh", "--reducer", "./reduce.sh"],
        ["--combiner", "uniq", "--split-size", "300"],
        ["--files", &files, "--files", &stop],
        ["--input", &input, "--reduces", "3"],
    ];
    let job = job.concat();
    for (name, flags) in [
        ("threads", &["--workers", "3"][..]),
        ("processes", &["--workers", "2", "--processes"]),
        ("sequential", &["--sequential"]),
    ] {
        let output = dir.path().join(name);
        let finished = run(&[&job, flags].concat(), &output);
        assert!(finished.status.success(), "{name}: {}", String::from_utf8_lossy(&finished.stderr));
        assert_eq!(String::from_utf8_lossy(&merged_output(&output)), "all\nsea\n", "{name}");
        super::assert_no_partial_output(&output);
    }
    let dir = dir.path();
    for (files, expected) in [
        ("absent.sh", "there is no file absent.sh"),
        (&*format!("{stop},{stop}"), "two of --files are called stop.txt"),
        (&*dir.to_string_lossy(), "is not a file"),
    ] {
        let arguments =
            ["--mapper", "cat", "--reducer", "cat", "--input", &input, "--files", files];
        let finished = run(&arguments, &dir.join("wrong"));
        let stdout = String::from_utf8_lossy(&finished.stderr);
        assert!(
            !finished.status.success() && stdout.contains(expected),
            "no {expected} in {stdout}"
        );
        assert!(!dir.join("wrong").exists());
    }
}

/// With two-field keys, keys that agree in the partitioning field go to the same output, and each
/// output is sorted by the whole key.
#[test]
fn partitions_by_key_fields() {
    let dir = tempfile::tempdir().expect("a directory");
    let input = dir.path().join("input");
    let text: String = (0..600).map(|at| format!("{}.{}.x\n", at * 7 % 20, at % 30)).collect();
    fs::write(&input, &text).expect("written");
    let input = input.to_string_lossy();
    let job = [
        ["--mapper", "cat", "--reducer", "cat", "--key-fields", "2"],
        ["--map-output-separator", ".", "--reduce-input-separator", ".", "--reduces", "5"],
        ["--split-size", "1000", "--workers", "2", "--input", &input],
    ]
    .concat();
    for (mode, field) in [("first-field", 0), ("-k1,1", 0), ("-k2", 1), ("hash", 2)] {
        let output = dir.path().join(mode);
        let finished = run(&[&job[..], &["--partitioner", mode]].concat(), &output);
        assert!(finished.status.success(), "{mode}: {}", String::from_utf8_lossy(&finished.stderr));
        assert!(merged_output(&output) == sorted(text.as_bytes()), "{mode}");
        let mut outputs_of = BTreeMap::<String, BTreeSet<usize>>::new();
        for number in 0..5 {
            let found = fs::read_to_string(output.join(format!("mr-out-{number}"))).expect("text");
            assert!(found.lines().is_sorted_by_key(|line| line.rsplit_once('.').map(|cut| cut.0)));
            for line in found.lines() {
                let fields: Vec<&str> = line.split('.').collect();
                outputs_of.entry(fields[field].to_owned()).or_default().insert(number);
            }
        }
        let together = outputs_of.values().all(|outputs| outputs.len() == 1);
        // Hashing the whole key scatters the keys of `x`.
        assert_eq!(together, mode != "hash", "{mode}: {outputs_of:?}");
    }
    let rejected = run(&[&job[..], &["--partitioner", "-k0"]].concat(), &dir.path().join("wrong"));
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("-kFROM"), "{rejected:?}");
    let built_in = ["wc", "--input", &input, "--partitioner", "first-field"];
    let rejected = run(&built_in, &dir.path().join("wrong"));
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("--mapper"), "{rejected:?}");
}

#[test]
fn crash_inside_a_pipeline_fails_the_job() {
    let dir =
        Directory::with_files(&[("in", "row\n"), ("crash", "cat; echo traceback >&2; exit 1")]);
    for job in [
        "--mapper 'sh crash | grep row' --reduces 0",
        "--mapper 'sh crash | sort' --reducer cat --sequential",
        "--mapper cat --combiner 'sh crash | cat' --reducer cat",
        "--mapper cat --reducer 'sh crash >/dev/null && grep row in' --reduces 1",
    ] {
        dir.fail(&format!("mr run {job} --input in --output-file -"), &["traceback"]);
    }
    let excused = "mr run --mapper 'grep absent | sort; yes | head -1' --reduces 0 --input in";
    assert_eq!(dir.succeed(&format!("{excused} --output-file -")).0, "y\n");
}

#[test]
#[ignore = "slow"]
fn many_threads_stay_within_the_usual_limit_on_open_files() {
    let dir = Directory::with_files(&[]);
    let words: String = (0..260).map(|word| format!("{word}\n")).collect();
    (0..200).for_each(|file| dir.write(&format!("in/{file}"), &words));
    for threads in [10, 100] {
        let (printed, _) = dir.succeed(&format!(
            "ulimit -n 1024; mr run --mapper cat --reducer 'sleep 1; uniq' --workers {threads} \
             --reduces {threads} --attempts 1 --input in --output-file -"
        ));
        assert_eq!(printed.lines().count(), 260);
    }
}
