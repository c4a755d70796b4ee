//! The schema of an aggregation's output, which travels in a hidden file beside its parts.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::cells::evidence::ColumnEvidence;
use super::options::DecimalMark;
use crate::input::InputFiles;
use crate::output::destination::Destination;
use crate::output::names::is_part;

/// The name of the file. The dot keeps it out of `cat DIR/*`, and out of a job's input.
pub const SCHEMA_FILE: &str = ".columns.json";

/// The description of an aggregation's output: standard CSV without a header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    pub(super) columns: Vec<String>,
    /// The number of leading columns by which rows are sorted for people. It is 0 for a ranking,
    /// which keeps its order.
    pub(super) sort_columns: usize,
    /// The conventions of each column's numbers and dates. Releases up to 0.3.0 recorded none.
    #[serde(default)]
    pub(super) conventions: Vec<ColumnEvidence>,
}

/// Returns whether `name` is one that an aggregation gives to a column of computed values.
pub(super) fn is_result_name(name: &str) -> bool {
    ["sum_", "avg_", "min_", "max_"].iter().any(|prefix| name.starts_with(prefix))
}

impl Schema {
    /// Returns the column names.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Returns whether `1.250` may mean 1250 in a column that was copied from the input.
    pub fn may_be_localized(&self) -> bool {
        let mut marks = self.conventions.iter().map(|column| column.mark.or(column.default_mark));
        marks.any(|mark| mark != Some(DecimalMark::Point))
    }

    /// Returns the conventions of the column at `index`.
    pub(super) fn conventions_of(&self, index: usize) -> ColumnEvidence {
        self.conventions.get(index).copied().unwrap_or_else(|| {
            let is_result = index >= self.sort_columns
                && self.columns.get(index).is_some_and(|name| is_result_name(name));
            let point = Some(DecimalMark::Point);
            ColumnEvidence {
                mark: point.filter(|_| is_result),
                default_mark: point,
                ..ColumnEvidence::default()
            }
        })
    }

    /// Writes the schema to a job's output, unless that is a Kontiki store.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn write(&self, output: &Path) -> io::Result<()> {
        let mut text = serde_json::to_vec(self)?;
        text.push(b'\n');
        Destination::parse(output)?.write_file(SCHEMA_FILE, text)
    }

    /// Returns whether the file `name` is a part of an aggregation's output.
    pub fn exists_for(name: &[u8]) -> bool {
        !matches!(Self::beside(&InputFiles::default(), name), Ok(None))
    }

    /// Returns the schema of the file `name`, if it is a part of an aggregation's output.
    pub(super) fn beside(files: &InputFiles, name: &[u8]) -> io::Result<Option<Schema>> {
        if !is_part(name) {
            return Ok(None);
        }
        let Some(text) = files.read_beside(name, SCHEMA_FILE)? else { return Ok(None) };
        let schema = serde_json::from_slice(&text);
        schema.map_err(|error| {
            io::Error::other(format!("{SCHEMA_FILE} beside it is invalid: {error}"))
        })
    }
}
