//! Job input: file listing, splitting into map tasks, and record reading.
//!
//! - [`list`] expands the command line's files, directories and globs into files.
//! - [`plan`] splits files into map tasks by byte range, and groups small files.
//! - [`BatchReader`] reads a part of a file as whole lines.
//!
//! A part owns the lines that *start* in it, so every line is read exactly once wherever the split
//! boundaries fall. Only plain text files are splittable.

mod archive;
mod decompress;
mod encoding;
mod format;
mod glob;
mod identity;
mod listing;
mod reader;
mod source;
mod split;

pub use crate::input_plan::{Codec, InputError, InputFile, MapTask, Part};
pub use glob::expand;
pub use identity::InputFiles;
pub(crate) use identity::{InputIdentity, logical_current_dir};
pub use listing::{first_without_utf8, list, path_of, read_old_text};
pub use reader::BatchReader;
pub(crate) use source::InputSource;
pub use split::{SPLIT_BYTES, plan};
