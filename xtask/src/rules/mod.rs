//! Project-specific lints, run as the gate's `rules` step.
//!
//! Each lint is a function from a [`Tree`] to its findings, in its own module with tests that
//! inject violations.

mod architecture;
mod citations;
mod cycles;
mod determinism;
mod doc_commands;
mod file_size;
mod layers;
mod machine_paths;
mod modules;
mod old_versions;
mod placeholders;
mod unreachable_files;

use crate::tree::Tree;
use std::fmt;

/// A lint violation.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file, and the line number if there is one.
    pub location: String,
    pub message: String,
    pub hint: &'static str,
}

impl Finding {
    fn at(path: &str, line: usize, message: impl Into<String>, hint: &'static str) -> Finding {
        Finding { location: format!("{path}:{line}"), message: message.into(), hint }
    }

    fn in_file(path: &str, message: impl Into<String>, hint: &'static str) -> Finding {
        Finding { location: path.to_string(), message: message.into(), hint }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n  hint: {}", self.location, self.message, self.hint)
    }
}

/// Runs all lints on `tree`.
pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let rules: [fn(&Tree) -> Vec<Finding>; _] = [
        layers::inspect,
        old_versions::inspect,
        determinism::inspect,
        placeholders::inspect,
        machine_paths::inspect,
        unreachable_files::inspect,
        file_size::inspect,
        doc_commands::inspect,
        citations::inspect,
        cycles::inspect,
    ];
    rules.iter().flat_map(|rule| rule(tree)).collect()
}
