//! The JSON report of an acceptance run, with one entry per item.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;
use std::path::Path;

use super::machine::{self, Machine};

/// An item's verdict.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Passed,
    /// The item's checks passed, but it missed a speed goal.
    Missed,
    Failed,
    /// The item cannot run on this machine.
    Skipped,
}

/// The result of one item. Each item has its own commit, date and machine, since a run may try a
/// single item.
#[derive(Serialize, Deserialize)]
pub struct Entry {
    pub item: String,
    pub title: String,
    pub outcome: Outcome,
    pub seconds: f64,
    pub commit: String,
    pub date: String,
    #[serde(default)]
    pub machine: Machine,
    #[serde(default, rename = "figures")]
    pub measurements: Map<String, Value>,
    /// The reason for a failure or skip.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self.outcome {
            Outcome::Passed => "passed",
            Outcome::Missed => "missed a goal",
            Outcome::Failed => "FAILED",
            Outcome::Skipped => "skipped",
        };
        write!(f, "acceptance: {} {outcome} in {} s", self.item, self.seconds)?;
        if let Some(reason) = &self.reason {
            write!(f, ": {reason}")?;
        }
        for (name, value) in &self.measurements {
            write!(f, "\n  {name}: {value}")?;
        }
        Ok(())
    }
}

/// The contents of a report file.
#[derive(Serialize, Deserialize)]
pub struct Report {
    suite: String,
    small: bool,
    commit: String,
    date: String,
    machine: Machine,
    items: Vec<Entry>,
    /// The item names in suite order.
    #[serde(skip)]
    order: Vec<&'static str>,
}

impl Report {
    /// Creates a report for this commit and machine, keeping the entries already in `file`.
    pub fn open(
        root: &Path,
        file: &Path,
        suite: &str,
        order: Vec<&'static str>,
        small: bool,
    ) -> Result<Report> {
        let previous = std::fs::read_to_string(file).ok();
        let previous = previous.and_then(|text| serde_json::from_str::<Report>(&text).ok());
        Ok(Report {
            suite: suite.to_string(),
            small,
            commit: machine::commit(root)?,
            date: machine::date()?,
            machine: Machine::detect(&crate::target_directory(root))?,
            items: previous.map(|report| report.items).unwrap_or_default(),
            order,
        })
    }

    pub fn commit(&self) -> &str {
        &self.commit
    }

    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Inserts or replaces an entry, preserving suite order.
    pub fn upsert(&mut self, entry: Entry) {
        self.items.retain(|item| item.item != entry.item);
        self.items.push(entry);
        self.items.sort_by_key(|item| self.order.iter().position(|name| *name == item.item));
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        let parent = file.parent().context("the report has a parent directory")?;
        std::fs::create_dir_all(parent)?;
        let text = serde_json::to_string_pretty(self)? + "\n";
        std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
    }
}
