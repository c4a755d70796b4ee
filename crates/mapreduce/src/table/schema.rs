//! The column names of an aggregation's output, which travel in a hidden file beside its parts.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::input::InputFiles;
use crate::output::destination::Destination;
use crate::output::names::Names;

/// The name of the file. The dot keeps it out of `cat DIR/*`, and out of a job's input.
pub const SCHEMA_FILE: &str = ".columns.json";

/// The description of an aggregation's output: standard CSV with decimal points and no header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    pub(super) columns: Vec<String>,
    /// The number of leading columns by which rows are sorted for people. It is 0 for a ranking,
    /// which keeps its order.
    pub(super) sort_columns: usize,
}

impl Schema {
    /// Returns the column names.
    pub fn columns(&self) -> &[String] {
        &self.columns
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
        let base = name.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        // A part may have been compressed since.
        let stem = base.split(|byte| *byte == b'.').next().unwrap_or_default();
        if Names::number(&String::from_utf8_lossy(stem)).is_none() {
            return Ok(None);
        }
        let Some(text) = files.read_beside(name, SCHEMA_FILE)? else { return Ok(None) };
        let schema = serde_json::from_slice(&text);
        schema.map_err(|error| {
            io::Error::other(format!("{SCHEMA_FILE} beside it is invalid: {error}"))
        })
    }
}
