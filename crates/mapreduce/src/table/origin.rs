//! The origin of an input file, which determines how much of its layout has to be detected.

use std::io;

use super::schema::Schema;
use crate::input::InputFiles;
use crate::output::descriptor::{Content, Descriptor};
use crate::output::names::{is_native_part, is_part, split_path};

/// The kind of program that wrote a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// Another program. `is_tsv` is set if the file's extension promises tabs.
    Foreign { is_tsv: bool },
    /// A job whose code or input chose the format. Kontiki added no header.
    Lines,
    /// A built-in job that writes these columns, separated by spaces.
    Words(&'static [&'static str]),
    /// An aggregation.
    Table(Schema),
}

impl Origin {
    /// Determines the origin of a file from the descriptor or schema beside it, or else its name.
    pub(super) fn of(files: &InputFiles, name: &[u8]) -> io::Result<Self> {
        if !is_part(name) {
            return Ok(Self::from_name(name));
        }
        if let Some(schema) = Schema::beside(files, name)? {
            return Ok(Self::Table(schema));
        }
        Ok(match Descriptor::beside(files, name)?.map(|descriptor| descriptor.content) {
            Some(Content::WordCounts) => Self::Words(&["word", "count"]),
            Some(Content::Index) => Self::Words(&["word", "count", "files"]),
            Some(Content::Table | Content::Items | Content::Lines) => Self::Lines,
            None => Self::from_name(name),
        })
    }

    /// Determines the origin of an archive member, or of a file without a descriptor.
    pub(super) fn from_name(name: &[u8]) -> Self {
        if is_native_part(name) {
            return Self::Lines;
        }
        let base = split_path(name).1.to_ascii_lowercase();
        let extensions = base.split(|byte| *byte == b'.').skip(1);
        let format = extensions.filter(|text| matches!(*text, b"tsv" | b"tab" | b"csv")).last();
        Self::Foreign { is_tsv: format.is_some_and(|format| format != b"csv") }
    }
}
