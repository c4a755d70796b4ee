//! Hadoop compatibility: Hadoop Streaming command lines and mrjob run unchanged.

use std::fs;
use std::process::{Command, Output};

use kontiki_testkit::skip::skipped;

use super::{kontiki, sorted};
use crate::support::libraries::{python, scripts_dir};

/// An environment with a `hadoop` symlink to Kontiki and an empty HDFS.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["bin", "hdfs/in"] {
            fs::create_dir_all(dir.path().join(name)).expect("create the directory");
        }
        let program = fs::canonicalize(kontiki()).expect("it was built");
        std::os::unix::fs::symlink(program, dir.path().join("bin/hadoop")).expect("linked");
        Self(dir)
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.0.path()).env("KONTIKI_HDFS", self.path("hdfs"));
        command.env("HADOOP_USER_NAME", "ann");
        command
    }

    fn hadoop(&self, words: &[&str]) -> Output {
        self.command(self.path("bin/hadoop")).args(words).output().expect("run kontiki")
    }

    /// Runs `hadoop jar hadoop-streaming.jar`, and returns the contents of its output files and its
    /// log.
    fn job(&self, output: &str, options: &[&str]) -> (Vec<String>, String) {
        let line = [&["jar", "/x/hadoop-streaming-3.3.6.jar"], options, &["-output", output]];
        let finished = self.hadoop(&line.concat());
        let log = String::from_utf8_lossy(&finished.stderr).into_owned();
        assert!(finished.status.success(), "{options:?}: {log}");
        let dir = self.path("hdfs").join(output.trim_start_matches('/'));
        assert!(dir.join("_SUCCESS").exists());
        let parts = fs::read_dir(&dir).expect("the output").count() - 2;
        let read = |part| fs::read_to_string(dir.join(format!("part-{part:05}")));
        ((0..parts).map(|part| read(part).expect("an output")).collect(), log)
    }
}

#[test]
#[ignore = "slow"]
fn streaming_command_lines_match_hadoop() {
    let machine = Machine::new();
    fs::write(machine.path("hdfs/in/a"), "b x 1\na\n").expect("written");
    fs::write(machine.path("hdfs/in/b"), "b y 2\n").expect("written");
    let script = "#!/bin/sh\nfirst=$1; shift\nwhile read -r key rest; do\n\
                  echo \"$key${rest:+\t$rest}\"; done\necho \"reporter:counter:g,$first,1\" >&2\n";
    fs::write(machine.path("map.sh"), script).expect("written");

    // A line without a value or a separator still gets a separator.
    let shipped = ["-files", "map.sh#m", "-input", "/in/a,hdfs:///in/b", "-mapper", "m 'a b'"];
    let (found, log) = machine.job("/one", &[&shipped[..], &["-reducer", "cat -A"]].concat());
    assert_eq!(found, ["a^I$\t\nb^Ix 1$\t\nb^Iy 2$\t\n"]);
    assert!(log.contains("\n\tg\n\t\ta b=2") && log.contains("Output directory: /one"), "{log}");
    let rerun = machine.hadoop(&["jar", "streaming.jar", "-input", "/in", "-output", "/one"]);
    let output = String::from_utf8_lossy(&rerun.stderr).into_owned();
    assert!(!rerun.status.success() && output.contains("/one already exists"), "{output}");

    // A reducer without input writes nothing, and `b` goes to the same partition as in Hadoop.
    let reducer = ["-numReduceTasks", "3", "-reducer", "sh -c 'cat; echo end'"];
    let (found, _) = machine.job("/two", &[&shipped[..], &reducer].concat());
    assert_eq!(found, ["b\tx 1\nb\ty 2\nend\t\n", "", "a\t\nend\t\n"].map(str::to_owned));

    let only_maps = ["-D", "mapred.reduce.tasks=0", "-input", "/in/*", "-mapper", "cat"];
    let (found, _) = machine.job("/three", &only_maps);
    assert_eq!(found.concat(), "b x 1\t\na\t\nb y 2\t\n");
    let fails = ["-input", "/in/b", "-mapper", "sh -c 'cat; exit 3'"];
    let tolerated = ["-D", "stream.non.zero.exit.is.failure=false"];
    assert_eq!(machine.job("/four", &[&tolerated[..], &fails].concat()).0, ["b y 2\t\n"]);
    let sums = [
        "-input",
        "/in",
        "-reducer",
        "aggregate",
        "-mapper",
        "awk '{print \"LongValueSum:\" $1 \"\\t\" NF}'",
    ];
    assert_eq!(machine.job("/five", &sums).0, ["a\t1\nb\t6\n"]);
}

/// Lines are grouped by their first field, and in descending numeric order within a group.
#[test]
#[ignore = "slow"]
fn secondary_sort_matches_hadoop() {
    let machine = Machine::new();
    let lines: Vec<(String, i64)> =
        (0..3000_i64).map(|at| (format!("w{}", at * 7 % 40), at * 7919 % 2003 - 900)).collect();
    let text = |lines: &[(String, i64)]| -> String {
        lines.iter().map(|(word, number)| format!("{word}\t{number}\tx\n")).collect()
    };
    fs::write(machine.path("hdfs/in/a"), text(&lines)).expect("written");
    let lib = "org.apache.hadoop.mapred.lib";
    let (parts, _) = machine.job(
        "/sorted",
        &[
            "-D",
            "stream.num.map.output.key.fields=2",
            "-D",
            &format!("mapred.output.key.comparator.class={lib}.KeyFieldBasedComparator"),
            "-D",
            "mapred.text.key.comparator.options=-k1,1 -k2,2nr",
            "-D",
            "mapred.text.key.partitioner.options=-k1,1",
            "-D",
            "mapred.max.split.size=5000",
            "-input",
            "/in",
            "-mapper",
            &format!("{lib}.IdentityMapper"),
            "-partitioner",
            &format!("{lib}.KeyFieldBasedPartitioner"),
            "-numReduceTasks",
            "3",
        ],
    );
    let mut all = 0;
    for part in &parts {
        let words: Vec<&str> = part.lines().filter_map(|line| line.split('\t').next()).collect();
        let mut in_part: Vec<_> =
            lines.iter().filter(|(word, _)| words.contains(&word.as_str())).cloned().collect();
        in_part.sort_by(|a, b| a.0.cmp(&b.0).then(b.1.cmp(&a.1)));
        assert!(*part == text(&in_part), "a word is in two parts, or out of order");
        all += in_part.len();
    }
    assert!(all == lines.len() && parts.iter().filter(|part| !part.is_empty()).count() > 1);
}

#[test]
#[ignore = "slow"]
fn hdfs_paths_cannot_escape_root() {
    let machine = Machine::new();
    fs::write(machine.path("secret"), "secret").expect("written");
    std::os::unix::fs::symlink(machine.path("secret"), machine.path("hdfs/in/link"))
        .expect("linked");
    let local = format!("file://{}", machine.path("secret").display());
    for (words, should_succeed, expected) in [
        (&["fs", "-mkdir", "-p", "hdfs:///x/y"][..], true, ""),
        (&["fs", "-put", "secret", "hdfs:///x/s"], true, ""),
        (&["fs", "-put", "secret", "/x/s"], false, "put: `/x/s': File exists\n"),
        (&["fs", "-cat", "/x/*"], false, "Is a directory"),
        (&["fs", "-cat", "/x/s"], true, "secret"),
        (&["fs", "-cat", &local], true, "secret"),
        (&["fs", "-ls", "-R", "hdfs:///x"], true, " hdfs:///x/s\n"),
        (&["fs", "-ls", "/z"], false, "ls: `/z': No such file or directory\n"),
        (&["fs", "-du", "-s", "/x"], true, "6  6  /x\n"),
        (&["fs", "-test", "-d", "/x/s"], false, ""),
        (&["fs", "-cat", "/../secret"], false, "leads out of HDFS"),
        (&["fs", "-cat", "/in/link"], false, "leads out of HDFS"),
        (&["fs", "-put", "-f", "secret", "/in/link"], false, "leads out of HDFS"),
        (&["jar", "streaming.jar", "-input", "/in", "-output", "/out"], false, "leads out of HDFS"),
        (&["fs", "-rm", "-r", "/"], false, "cannot remove the root"),
        (&["fs", "-rm", "-r", "/in", "/x"], true, "Deleted /x\n"),
    ] {
        let finished = machine.hadoop(words);
        let output = [finished.stdout, finished.stderr].concat();
        let output = String::from_utf8_lossy(&output);
        assert!(
            finished.status.success() == should_succeed && output.contains(expected),
            "{words:?}: {output}"
        );
    }
    assert_eq!(fs::read_to_string(machine.path("secret")).expect("still there"), "secret");
}

/// A two-step job with sorted values and counters must match the output of mrjob's own runner.
#[test]
#[ignore = "nightly"]
fn nightly_mrjob_runs_unchanged() {
    let Some(python) = python("client-mrjob", "mrjob/requirements.txt") else {
        return skipped("mrjob cannot be installed");
    };
    let machine = Machine::new();
    let words = ["sea", "wind", "raft", "sail", "sea", "sun"];
    let text: String = (0..300)
        .map(|at| format!("{} {} {}\n", words[at % 6], words[at % 5], words[at % 4]))
        .collect();
    fs::write(machine.path("text"), text).expect("written");
    let job = |runner: &[&str]| {
        let mut command = machine.command(&python);
        command.arg(scripts_dir().join("mrjob/job.py")).args(["--no-conf", "text"]).args(runner);
        let finished = command.output().expect("an installed program");
        let log = String::from_utf8_lossy(&finished.stderr).into_owned();
        assert!(finished.status.success(), "{log}");
        (sorted(&finished.stdout), log)
    };
    let (expected, _) = job(&["-r", "inline"]);
    let bin = machine.path("bin/hadoop");
    let jar = ["--hadoop-streaming-jar", "hadoop-streaming.jar", "-D", "mapreduce.job.reduces=3"];
    let bin = ["-r", "hadoop", "--hadoop-bin", &bin.to_string_lossy()];
    let (found, log) = job(&[&bin[..], &jar].concat());
    assert_eq!(String::from_utf8_lossy(&found), String::from_utf8_lossy(&expected));
    assert!(log.contains("\t\tlines; read=300\n") && log.contains("\t\twords=5\n"), "{log}");
}

#[test]
#[ignore = "slow"]
fn line_input_format_gives_each_mapper_its_lines() {
    let dir = super::support::directory::Directory::with_files(&[("in", "a\nbb\nc\n")]);
    dir.succeed(
        "mr streaming -D mapreduce.input.lineinputformat.linespermap=2 -input in -output out \
         -inputformat org.apache.hadoop.mapred.lib.NLineInputFormat -mapper cat -numReduceTasks 0",
    );
    assert_eq!(
        [dir.read("out/part-00000"), dir.read("out/part-00001")],
        ["0\ta\n2\tbb\n", "5\tc\n"]
    );
}
