//! Consistency checks across the parts of an output that is read without a header.

use xxhash_rust::xxh3::xxh3_64;

use super::detection::OUTPUT_HEADER_HINT;
use super::layout::Layout;
use super::parser::Projection;

/// The first line of a file.
#[derive(Default)]
pub(super) struct FirstLine {
    hash: u64,
    /// Whether a different line follows it.
    has_successor: bool,
}

impl FirstLine {
    pub(super) fn of(head: &[u8]) -> Self {
        let mut lines = head.trim_ascii().split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let text = lines.next().unwrap_or_default();
        Self { has_successor: lines.next().is_some_and(|next| next != text), hash: xxh3_64(text) }
    }
}

/// A summary of the parts of one output.
#[derive(Default)]
pub(super) struct BareParts {
    /// The first part's line, and its delimiter and width.
    first: Option<(FirstLine, (u8, usize))>,
    count: usize,
    has_other_line: bool,
    has_other_shape: bool,
}

impl BareParts {
    pub(super) fn add(&mut self, layout: &Layout, line: FirstLine) {
        let Some(cells) = layout.cells().filter(|cells| cells.is_bare) else { return };
        let shape = (cells.separator, cells.width);
        self.count += 1;
        match &mut self.first {
            Some((first, first_shape)) => {
                first.has_successor |= line.has_successor;
                self.has_other_line |= first.hash != line.hash;
                self.has_other_shape |= *first_shape != shape;
            }
            None => self.first = Some((line, shape)),
        }
    }

    /// Fails if the parts disagree on the delimiter, or all seem to start with a header.
    pub(super) fn check(&self, projection: &Projection) -> Result<(), String> {
        let options = &projection.options;
        if self.has_other_shape && projection.reads_cells() && options.delimiter.is_none() {
            return Err(
                "the files of this output differ in their delimiter or number of columns\n\
                        hint: pass --delimiter"
                    .into(),
            );
        }
        let has_rows_below = self.first.as_ref().is_some_and(|(line, _)| line.has_successor);
        if self.count > 1 && has_rows_below && !self.has_other_line && !options.basic.has_no_header
        {
            return Err(format!(
                "all files of this output start with the same line\n{OUTPUT_HEADER_HINT}, or else \
                 --no-header"
            ));
        }
        Ok(())
    }
}
