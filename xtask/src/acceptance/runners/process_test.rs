//! Acceptance items backed by the integration tests in `crates/kontiki/tests/it`. A full run
//! executes their full form against the release binary; CI runs their small form with the workspace
//! tests.

use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::time::Duration;

use super::cargo_test::count_passed;
use super::discovery;
use crate::acceptance::{Context, Measurements};
use crate::program::Program;

/// Test timeout, meant to expire before the item's own so that the tests can stop their processes.
const TIMEOUT: Duration = Duration::from_secs(50 * 60);

/// Runs the tests that match `names`, and returns their measurements.
pub fn run(context: &Context, names: &[&str]) -> Result<Measurements> {
    if context.small {
        return discovery::run(context, "kontiki", names);
    }
    let tests = Program::new("cargo")
        .args(["test", "--locked", "-p", "kontiki", "--test", "it", "--"])
        .args(names)
        .args(["--nocapture", "--test-threads", "1"])
        .current_dir(&context.root)
        .env("KONTIKI_ACCEPTANCE", "full")
        .env("KONTIKI_BINARY", &context.binary)
        .env("TMPDIR", &context.scratch);
    let output = tests.output_with_timeout(TIMEOUT)?;
    let found = count_passed(&output);
    ensure!(found >= names.len(), "there are no tests {names:?}:\n{output}");
    let mut all = measurements(&output);
    all.insert("tests".to_string(), found.into());
    Ok(all)
}

/// Returns the directory of text files that `KONTIKI_BOOKS` names.
pub fn books() -> Option<PathBuf> {
    std::env::var_os("KONTIKI_BOOKS").map(PathBuf::from)
}

/// Parses `figure NAME VALUE` lines. A test's first such line follows the test's name. Repeated
/// names become arrays.
fn measurements(output: &str) -> Measurements {
    let mut all = Measurements::new();
    for line in output.lines() {
        let Some((name, value)) = figure(line) else {
            continue;
        };
        let value = value.parse::<f64>().map_or_else(|_| value.into(), serde_json::Value::from);
        match all.get_mut(name) {
            None => {
                all.insert(name.to_owned(), value);
            }
            Some(serde_json::Value::Array(values)) => values.push(value),
            Some(first) => *first = serde_json::Value::Array(vec![first.clone(), value]),
        }
    }
    all
}

fn figure(line: &str) -> Option<(&str, &str)> {
    let rest = line.rsplit_once(" ... ").map_or(line, |(_, rest)| rest);
    rest.strip_prefix("figure ")?.split_once(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_figure_lines() {
        let output = "running 1 test\ntest x::y ... figure a 0.5\nfigure b 2 of 3\nfigure b 4 of 5\nfigures\n";
        let found = measurements(output);
        assert_eq!(found["a"], 0.5);
        assert_eq!(found["b"], serde_json::json!(["2 of 3", "4 of 5"]));
        assert_eq!(found.len(), 2);
    }
}
