//! The sizes, scripts and goals in `bench/acceptance.toml`.

use anyhow::{Context, Result};
use kontiki_testkit::program::{Program, is_installed};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::output::Measurements;

const FILE: &str = "bench/acceptance.toml";

/// Reads the benchmarks, by suite and item.
pub(super) fn read(root: &Path) -> Result<BTreeMap<String, BTreeMap<String, Benchmark>>> {
    toml::from_str(&std::fs::read_to_string(root.join(FILE)).context(FILE)?).context(FILE)
}

/// An item's entry. The file's header describes the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Benchmark {
    sizes: BTreeMap<String, Value>,
    pub(super) script: Option<Script>,
    at_most: BTreeMap<String, f64>,
    at_least: BTreeMap<String, f64>,
    optional: Vec<String>,
}

impl Benchmark {
    /// Passes the sizes to a test command, except those that the user's environment sets.
    pub(super) fn with_sizes(&self, tests: Program) -> Program {
        self.sizes.iter().fold(tests, |tests, (name, value)| {
            let variable = format!("BENCH_{name}");
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            tests.env(&variable, std::env::var(&variable).unwrap_or(value))
        })
    }

    /// Describes each value that misses its goal. Fails if a required figure is absent.
    pub(super) fn missed_goals(&self, measurements: &Measurements) -> Result<Vec<String>> {
        let mut missed = Vec::new();
        for (goals, sign) in [(&self.at_least, '<'), (&self.at_most, '>')] {
            for (name, &bound) in goals {
                let values = match measurements.get(name) {
                    None if self.optional.contains(name) => continue,
                    Some(Value::Array(values)) => values.as_slice(),
                    value => std::slice::from_ref(value.unwrap_or(&Value::Null)),
                };
                for value in values {
                    let value =
                        value.as_f64().with_context(|| format!("{name} was not measured"))?;
                    let is_missed = if sign == '<' { value < bound } else { value > bound };
                    missed.extend(is_missed.then(|| format!("{name}: {value} {sign} {bound}")));
                }
            }
        }
        Ok(missed)
    }
}

/// A benchmark script.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Script {
    file: String,
    results: String,
    #[serde(default)]
    needs: Vec<String>,
    small: String,
}

impl Script {
    /// Returns a program that the script needs, but that is not installed.
    pub(super) fn missing_program(&self) -> Option<&str> {
        self.needs.iter().map(String::as_str).chain(["python3"]).find(|name| !is_installed(name))
    }

    /// Runs the script, and returns its comparisons. Only a full run keeps the result file.
    pub(super) fn run(&self, root: &Path, small: bool, timeout: Duration) -> Result<Measurements> {
        let target = crate::target_directory(root);
        let dir = tempfile::tempdir_in(&target)?;
        let scratch = dir.path();
        let (out, flags) = match small {
            true => (scratch.join(&self.results), self.small.as_str()),
            false => (root.join("bench/results").join(&self.results), ""),
        };
        let output = Program::new("python3")
            .args([root.join("bench").join(&self.file)])
            .args(flags.split_whitespace())
            .args([Path::new("--kontiki"), &target.join("release/kontiki")])
            .args([Path::new("--dir"), scratch, Path::new("--out"), &out])
            .current_dir(root)
            .output_with_timeout(timeout)?;
        print!("{output}");
        let results: Value = serde_json::from_str(&std::fs::read_to_string(&out)?)?;
        results["comparisons"].as_object().cloned().context("the results have no comparisons")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acceptance::suites::SUITES;
    use serde_json::json;

    fn missed(measurements: Value) -> Result<Vec<String>> {
        let goals = "at-least = { rate = 5, spark = 8 }\nat-most.ms = 0.5\noptional = ['spark']";
        toml::from_str::<Benchmark>(goals)?.missed_goals(&serde_json::from_value(measurements)?)
    }

    #[test]
    fn lists_only_missed_goals() {
        assert!(missed(json!({"rate": 5, "ms": 0.5})).unwrap().is_empty());
        let both = missed(json!({"rate": 4.9, "ms": [0.4, 0.6]})).unwrap();
        assert_eq!(both, ["rate: 4.9 < 5", "ms: 0.6 > 0.5"]);
    }

    #[test]
    fn absent_figure_is_an_error() {
        assert!(missed(json!({"rate": 5})).is_err());
    }

    #[test]
    fn file_matches_items_scripts_and_parameters() {
        let root = crate::root();
        let tree = crate::tree::Tree::read(&root).expect("the sources");
        let mut all = read(&root).unwrap();
        for suite in &SUITES {
            let mut benchmarks = all.remove(suite.name).unwrap_or_default();
            for item in suite.items {
                let benchmark = benchmarks.remove(item.name).unwrap_or_default();
                match benchmark.script {
                    Some(script) => assert!(root.join("bench").join(script.file).exists()),
                    None => assert!(!item.tests.is_empty(), "{} runs nothing", item.name),
                }
                for name in benchmark.sizes.keys() {
                    let call = format!("(\"{name}\", ");
                    assert!(tree.rust().any(|(_, text)| text.contains(&call)), "{name} is unused");
                }
            }
            assert_eq!(benchmarks.keys().next(), None, "unknown item in {}", suite.name);
        }
        assert_eq!(all.keys().next(), None, "unknown suite");
    }
}
