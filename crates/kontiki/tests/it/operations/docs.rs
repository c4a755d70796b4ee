//! Runs the commands in the README and the tutorial, and checks their documented output.
//!
//! The examples are `console` blocks: `$ command`, followed by its output. `...` matches any text,
//! or any number of lines if it is alone on its line. `cargo run --` and
//! `target/debug/kontiki` stand for the binary under test. The cluster uses free ports, which are
//! substituted for those in the page.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kontiki_testkit::cluster::LocalCluster;
use kontiki_testkit::process::Process;
use kontiki_testkit::skip::skipped;
use tempfile::TempDir;

use crate::support::kontiki;
use crate::support::page::{Example, examples, output_matches};

#[test]
fn readme() {
    run_page("README.md");
}

#[test]
#[ignore = "slow"]
fn tutorial() {
    run_page("docs/guide/getting-started.md");
}

/// Runs every command of a page, in order.
fn run_page(page: &str) {
    if Command::new("redis-cli").arg("--version").stdout(Stdio::null()).status().is_err() {
        return skipped("redis-cli is not installed");
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let text = fs::read_to_string(root.join(page)).expect("the page");
    let mut reader = Reader::new(&root.canonicalize().expect("the project"));
    let examples = examples(&text);
    assert!(!examples.is_empty(), "{page} has no commands");
    for Example { command, output } in examples {
        let actual = reader.run(&command, &output);
        let expected = reader.substitute(&output);
        assert!(
            output_matches(&actual, &expected),
            "{page} says that `{command}` prints\n{expected}\nbut it prints\n{actual}"
        );
    }
}

/// A simulated reader, who follows a page in a directory that looks like a clone.
struct Reader {
    /// Declared first, so that it stops before its directory is removed.
    cluster: Option<LocalCluster>,
    dir: TempDir,
    /// The output of `kontiki up`, outside of the directory that the commands see.
    logs: TempDir,
    program: PathBuf,
    /// Maps the page's ports and PIDs to the actual ones.
    numbers: BTreeMap<String, String>,
    /// The PID of the last node.
    pid: String,
}

impl Reader {
    fn new(root: &Path) -> Reader {
        let dir = tempfile::tempdir().expect("a directory");
        symlink(root.join("docs"), dir.path().join("docs")).expect("a link");
        let program = kontiki();
        let logs = tempfile::tempdir().expect("a directory");
        Reader { cluster: None, dir, logs, program, numbers: BTreeMap::new(), pid: String::new() }
    }

    /// Runs a command, and returns its stdout and stderr.
    fn run(&mut self, command: &str, expected: &str) -> String {
        let command =
            command.replace("cargo run --", "kontiki").replace("target/debug/kontiki", "kontiki");
        if let Some(arguments) = command.strip_prefix("kontiki up") {
            return self.up(arguments, expected);
        }
        let command = self.substitute(&command).replace("PID", &self.pid);
        let binary_dir = self.program.parent().expect("a directory").display();
        let path = format!("{binary_dir}:{}", std::env::var("PATH").unwrap_or_default());
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec 2>&1; {command}")]).current_dir(self.dir.path());
        // FAKETTY makes redis-cli format its output as on a terminal.
        shell.env("PATH", path).env("FAKETTY", "1").stdin(Stdio::null());
        shell.env("KONTIKI_ADDR", self.substitute("127.0.0.1:7101"));
        let output = shell.output().expect("a shell");
        let actual = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "`{command}` fails:\n{actual}");
        actual
    }

    /// Stops any running cluster, starts a new one, and records its ports.
    fn up(&mut self, arguments: &str, expected: &str) -> String {
        self.cluster = None;
        let mut command = Command::new(&self.program);
        command.arg("up").args(arguments.split_whitespace()).args(["--base-port", "0"]);
        command.current_dir(self.dir.path());
        // SIGINT simulates Ctrl-C.
        let up = Process::start(command, &self.logs.path().join("up")).with_drop_signal("INT");
        let actual = self.cluster.insert(LocalCluster::launch(up)).up.stdout();
        for (documented, real) in expected.lines().zip(actual.lines()) {
            let pairs = numbers(documented).into_iter().zip(numbers(real));
            self.numbers.extend(pairs.filter(|(documented, _)| documented.len() > 3));
            if let Some(pid) = real.split_whitespace().skip_while(|word| *word != "pid").nth(1) {
                pid.clone_into(&mut self.pid);
            }
        }
        actual
    }

    /// Substitutes the actual ports and PIDs into text from the page.
    fn substitute(&self, text: &str) -> String {
        let mut out = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(|c: char| c.is_ascii_digit()) {
            let end = rest[at..].find(|c: char| !c.is_ascii_digit()).map_or(rest.len(), |n| at + n);
            let number = &rest[at..end];
            out.push_str(&rest[..at]);
            out.push_str(self.numbers.get(number).map_or(number, String::as_str));
            rest = &rest[end..];
        }
        out + rest
    }
}

fn numbers(text: &str) -> Vec<String> {
    let parts = text.split(|c: char| !c.is_ascii_digit());
    parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
