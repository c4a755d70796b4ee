//! The input plan: a job's listed files or key ranges, and their division into map tasks.

use std::io;

use encoding_rs::Encoding;
use kontiki_platform::names::FileName;
use serde::{Deserialize, Serialize};

/// The encoding of a stored file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Codec {
    /// Plain text.
    Plain,
    /// gzip, with one or more members.
    Gzip,
    /// Zstandard, with one or more frames.
    Zstd,
    /// UTF-16 text with a byte-order mark.
    Utf16,
    /// Another compression or archive format, detected from the file's first bytes.
    Packed,
    /// [`Codec::Encoded`] with Windows-1252, in the journals of releases up to 0.6.0.
    Latin1,
    /// Text with CR line endings.
    Returns,
    /// Any of the other codecs, after which the text is converted from this encoding.
    Encoded(&'static Encoding),
}

impl Codec {
    /// Returns the text encoding that the user has named.
    pub(crate) fn encoding(self) -> Option<&'static Encoding> {
        match self {
            Codec::Encoded(encoding) => Some(encoding),
            Codec::Latin1 => Some(encoding_rs::WINDOWS_1252),
            _ => None,
        }
    }

    /// Guesses the codec from the file's extension. The file's first bytes determine the actual
    /// format.
    pub fn from_extension(name: &[u8]) -> Codec {
        if name.ends_with(b".gz") {
            Codec::Gzip
        } else if name.ends_with(b".zst") {
            Codec::Zstd
        } else {
            Codec::Plain
        }
    }
}

/// An input file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputFile {
    /// The path as given on the command line or expanded from the glob.
    pub name: Vec<u8>,
    /// The file's length when it was listed.
    pub bytes: u64,
    /// The file's encoding.
    pub codec: Codec,
    /// The listed keys, if the input is a Kontiki store. `bytes` then estimates their size as
    /// lines.
    pub keys: Option<ListedKeys>,
}

impl InputFile {
    /// Describes a plain text file.
    pub(crate) fn plain(name: Vec<u8>, bytes: u64) -> Self {
        Self { name, bytes, codec: Codec::Plain, keys: None }
    }

    pub(crate) fn from_name(name: Vec<u8>, bytes: u64) -> Self {
        Self { codec: Codec::from_extension(&name), ..Self::plain(name, bytes) }
    }
}

/// An error while listing input files.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// The path does not exist.
    #[error("there is no {}", .0.escaped())]
    Absent(String),
    /// The pattern matches nothing.
    #[error("nothing matches {}", .0.escaped())]
    NoMatch(String),
    /// A directory, or the input as a whole, contains no files.
    #[error("there is no file in {}", .0.escaped())]
    Empty(String),
    /// The path cannot be read.
    #[error("cannot read {}", name.escaped())]
    Unreadable {
        /// The path.
        name: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The path is neither a regular file nor a directory.
    #[error("{} is not a regular file or directory", .0.escaped())]
    Special(String),
}

/// A byte range of an input file. It owns the lines that start in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The file's zero-based index in the input.
    pub file: u32,
    /// The file's path, as given in the input.
    pub name: Vec<u8>,
    /// The file's encoding.
    pub codec: Codec,
    /// The file's length when the job was planned. The attempt fails if the length has changed,
    /// unless the file has only grown.
    pub file_bytes: u64,
    /// The start offset, inclusive.
    pub start: u64,
    /// The end offset, exclusive. A compressed file has a single part that covers all of it.
    pub end: u64,
    /// The key range, if the input is a Kontiki store. The byte offsets are then estimates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyRange>,
}

impl Part {
    /// Returns the part's stored size in bytes.
    pub fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }
}

/// The input of one map task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapTask {
    /// The zero-based task number: the X in `mr-X-Y`.
    pub number: u32,
    /// The task's parts, in input order.
    pub parts: Vec<Part>,
}

impl MapTask {
    /// Returns the total size of all parts in bytes.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(Part::bytes).sum()
    }
}

/// The keys under a prefix, listed as ranges of a view (a snapshot held by one node).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedKeys {
    /// The address of the node that holds the view.
    pub address: String,
    /// The view's id.
    pub view: u64,
    /// The applied index at which the view was taken.
    pub index: u64,
    /// The boundaries of ranges with roughly equal key counts, including the end of the last range.
    pub cuts: Vec<u64>,
    /// Whether the job reads the values as plain text, without their keys.
    pub values_only: bool,
}

/// A range of keys in a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The address of the node that holds the view.
    pub address: String,
    /// The view's id.
    pub view: u64,
    /// The applied index at which the view was taken.
    pub index: u64,
    /// The start position, inclusive.
    pub from: u64,
    /// The end position, exclusive.
    pub to: u64,
    /// See [`ListedKeys::values_only`].
    #[serde(default)]
    pub values_only: bool,
}

impl ListedKeys {
    /// Divides all keys into at most `ranges`, and at least one, roughly equal ranges.
    pub(crate) fn ranges(&self, ranges: u64) -> Vec<KeyRange> {
        let available = self.cuts.len().saturating_sub(1) as u64;
        let ranges = ranges.clamp(1, available.max(1));
        let boundary = |number: u64| {
            let index = usize::try_from(number * available / ranges).unwrap_or(usize::MAX);
            self.cuts.get(index).copied().unwrap_or(u64::MAX)
        };
        let range = |number| KeyRange {
            address: self.address.clone(),
            view: self.view,
            index: self.index,
            from: boundary(number),
            to: boundary(number + 1),
            values_only: self.values_only,
        };
        (0..ranges).map(range).collect()
    }
}
