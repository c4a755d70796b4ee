//! Runs the commands in the README and the tutorial, and checks their documented output.
//!
//! The examples are `console` blocks: `$ command`, followed by its output. `...` matches any text,
//! or any number of lines if it is alone on its line. `cargo run --release --` and
//! `target/release/kontiki` stand for the binary under test. The cluster uses free ports, which are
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

#[test]
fn readme() {
    run_page("README.md");
}

#[test]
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

struct Example {
    command: String,
    output: String,
}

/// Returns the commands in the `console` blocks, each with its expected output.
fn examples(text: &str) -> Vec<Example> {
    let mut found: Vec<Example> = Vec::new();
    let mut is_inside = false;
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("```") {
            is_inside = !is_inside && kind.trim() == "console";
        } else if let Some(command) = line.strip_prefix("$ ").filter(|_| is_inside) {
            let command = command.split("  #").next().unwrap_or(command).trim().to_owned();
            found.push(Example { command, output: String::new() });
        } else if let Some(example) = found.last_mut().filter(|_| is_inside) {
            example.output.push_str(line);
            example.output.push('\n');
        }
    }
    found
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
        let command = command
            .replace("cargo run --release --", "kontiki")
            .replace("target/release/kontiki", "kontiki");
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

/// Returns whether the actual output matches the documented one, ignoring repeated spaces.
fn output_matches(actual: &str, documented: &str) -> bool {
    let lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        lines.filter(|line| !line.is_empty()).collect()
    };
    lines_match(&lines(actual), &lines(documented))
}

fn lines_match(actual: &[String], documented: &[String]) -> bool {
    match documented.split_first() {
        None => actual.is_empty(),
        Some((first, rest)) if first == "..." => {
            (0..=actual.len()).any(|skipped| lines_match(&actual[skipped..], rest))
        }
        Some((first, rest)) => actual
            .split_first()
            .is_some_and(|(line, others)| line_matches(line, first) && lines_match(others, rest)),
    }
}

/// Matches one line against a pattern in which `...` is a wildcard.
fn line_matches(actual: &str, documented: &str) -> bool {
    let mut parts = documented.split("...");
    let Some(mut actual) = parts.next().and_then(|first| actual.strip_prefix(first)) else {
        return false;
    };
    let mut parts = parts.peekable();
    if parts.peek().is_none() {
        return actual.is_empty();
    }
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return actual.ends_with(part);
        }
        let Some((_, after)) = actual.split_once(part) else { return false };
        actual = after;
    }
    true
}

#[test]
fn ellipsis_matches_any_text() {
    assert!(output_matches(
        "node 1  pid 77 resp x:7001\nready\n",
        "node 1 pid ... resp ...:7001\nready"
    ));
    assert!(output_matches("a\nb\nc\n", "a\n...\nc"));
    assert!(output_matches("a\n", "...\na\n..."));
    assert!(!output_matches("a\nb\n", "a"));
    assert!(!output_matches("node 2", "node 1 ..."));
}
