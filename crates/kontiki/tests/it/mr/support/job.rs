//! A long-running job for fault injection tests.

use kontiki_testkit::form::parameter;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::cluster::{MrCluster, Run};
use crate::mr::{assert_no_partial_output, kontiki, merged_output, sorted};

/// Returns the size of the text, if a benchmark run asks for a word count.
fn text_mib() -> Option<u64> {
    Some(parameter("TEXT_MIB", 0)).filter(|mib| *mib > 0)
}

/// A slow job and its expected output. By default, it has few lines and map tasks that sleep.
pub(crate) struct SlowJob {
    input: PathBuf,
    expected: Vec<u8>,
}

impl SlowJob {
    pub(crate) fn new(dir: &Path) -> Self {
        let input = dir.join("input");
        if let Some(mib) = text_mib() {
            return Self::words(input, &format!("{mib}MiB"));
        }
        let mut text = String::new();
        for number in 0..4000 {
            writeln!(text, "{:05} line", number * 7919 % 10_000).expect("memory");
        }
        std::fs::write(&input, &text).expect("an input");
        let expected = sorted(text.as_bytes());
        Self { input, expected }
    }

    fn words(input: PathBuf, size: &str) -> Self {
        let mut generate = Command::new(kontiki());
        generate.args(["mr", "gen", "text", "--size", size, "--output"]).arg(&input);
        assert!(generate.status().expect("run kontiki").success());
        let output = input.with_file_name("expected");
        let mut sequential = Command::new(kontiki());
        sequential.args(["mr", "run", "wc", "--quiet", "--sequential", "--input"]).arg(&input);
        assert!(sequential.arg("--output").arg(&output).status().expect("run kontiki").success());
        Self { input, expected: merged_output(&output) }
    }

    fn arguments(&self) -> Vec<String> {
        let input = self.input.to_string_lossy().into_owned();
        let job: &[&str] = match text_mib() {
            Some(_) => &["wc", "--split-size", "16MiB"],
            None => &[
                "--mapper",
                "sleep 0.15; cat",
                "--reducer",
                "sleep 0.1; cat",
                "--split-size",
                "1000",
            ],
        };
        let mut arguments: Vec<String> = job.iter().map(|word| (*word).to_owned()).collect();
        arguments.extend(["--input".to_owned(), input]);
        arguments
    }

    pub(crate) fn run(&self, cluster: &MrCluster, name: &str) -> Run {
        cluster.run(name, self.arguments())
    }

    /// Waits for the run to finish, checks its output, and returns its report.
    pub(crate) fn check(&self, run: &mut Run) -> Value {
        let report = run.await_report();
        assert!(merged_output(&run.output) == self.expected, "wrong output: {report}");
        assert_no_partial_output(&run.output);
        report
    }
}
