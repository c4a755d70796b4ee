//! Job input: file listing, splitting into map tasks, and record reading.
//!
//! - [`list`] expands the command line's files, directories and globs into files.
//! - [`plan`] splits files into map tasks by byte range, and groups small files.
//! - [`BatchReader`] reads a part of a file as whole lines.
//!
//! A part owns the lines that *start* in it, so every line is read exactly once wherever the split
//! boundaries fall. Only plain text files are splittable.

mod archive;
mod decoded;
mod decompress;
mod encoding;
mod expansion;
mod format;
mod glob;
mod identity;
mod listing;
mod markers;
mod reader;
mod source;
mod split;
mod versions;

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub use crate::input_plan::{Codec, InputError, InputFile, MapTask, Part};
pub use decoded::open_text;
pub use encoding_rs::Encoding;
pub use expansion::{Listing, find_files};
pub use glob::expand;
#[cfg(test)]
pub(crate) use identity::FileSample;
pub use identity::InputFiles;
pub(crate) use identity::{FileSamples, InputIdentity, logical_current_dir};
pub(crate) use listing::detect_codec;
pub use listing::{enable_legacy_text, inspect, inspect_objects, list};
pub use reader::BatchReader;
pub(crate) use source::InputSource;
pub use split::{SPLIT_BYTES, plan, plan_lines};
pub use versions::PinnedObjects;

/// A byte stream. It is boxed so that decoders can be stacked and each is compiled once.
type Stream<'a> = Box<dyn Read + 'a>;

/// Converts a byte string to a path.
pub fn path_of(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}
