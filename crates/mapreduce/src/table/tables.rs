//! The table layouts of a job's input files.

use std::io;

use serde::{Deserialize, Serialize};

use super::layout::{self, Layout};
use super::splits::{FirstLines, align};
use super::{TableOptions, unreadable};
use crate::input_plan::{InputError, InputFile, MapTask, Part};

/// The layouts of a job's input files and the columns that it reads. It is part of the job
/// description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    /// The columns to read, or empty for all.
    pub(super) columns: Vec<String>,
    pub(super) hints: TableOptions,
    /// The distinct layouts.
    layouts: Vec<Layout>,
    /// The index into `layouts` for each file.
    files: Vec<u32>,
    pub(super) lines: FirstLines,
}

impl Tables {
    /// Detects the layout of each file, and aligns the splits in `tasks` to row boundaries.
    /// `columns` are header names or 1-based positions, and `None` selects all.
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks a column.
    pub fn detect(
        columns: Option<&[String]>,
        hints: &TableOptions,
        files: &[InputFile],
        tasks: &mut [MapTask],
    ) -> Result<Tables, InputError> {
        let mut layouts: Vec<Layout> = Vec::new();
        let mut layout_indexes = Vec::with_capacity(files.len());
        for file in files {
            let layout = layout::detect_file(file, columns, hints)?;
            let existing = layouts.iter().position(|existing| *existing == layout);
            layout_indexes.push(existing.unwrap_or(layouts.len()) as u32);
            if existing.is_none() {
                layouts.push(layout);
            }
        }
        let columns = columns.unwrap_or_default().to_vec();
        let lines = FirstLines::default();
        let mut tables =
            Tables { columns, hints: hints.clone(), layouts, files: layout_indexes, lines };
        let quoting = |part: &Part| tables.layout(part.file)?.quoting(hints);
        let aligned = align(tasks, &quoting);
        tables.lines = aligned.map_err(|source: io::Error| unreadable(b"the input", source))?;
        Ok(tables)
    }

    /// Returns the layout of the given file.
    pub(super) fn layout(&self, file: u32) -> Option<&Layout> {
        self.layouts.get(*self.files.get(file as usize)? as usize)
    }
}
