//! Jobs that run one command for each item of a list, and can be resumed.
//!
//! Each item is a task of a map-only job, so it gets the scheduler's leases and commit grants. Its
//! stdout is committed as `mr-out-N`, or its error as `_failed/N`. The output directory is therefore
//! the record of progress: a later run executes only the items that have no output.
//!
//! On a coordinator, a list is run in *waves*, which are separate jobs of bounded size.
//!
//! - `template` and `columns` build an item's command line.
//! - `manifest` numbers the items, and tells which are missing.
//! - `spellings`, `versions` and `differences` compare earlier runs with the current list and files.
//! - `wave` is the program that runs items, in `slots` and in a copy of the `code`.
//! - `threads` runs that program without a coordinator.

mod code;
mod columns;
mod differences;
mod manifest;
mod retry;
mod slots;
mod spellings;
mod template;
mod threads;
mod versions;
mod wave;

pub use code::{code_checksum, collect_written_files};
pub use differences::{Differences, ItemSample};
pub use manifest::{
    COMMAND_FILE, FAILED_DIR, ITEMS_FILE, Item, Manifest, OnNewCode, ResumeOptions,
};
pub use slots::reserve_slots;
pub use template::Template;
pub(crate) use wave::Wave;
pub use wave::{EachJob, FAILED_COUNTER};

/// Escapes bytes as one line of UTF-8.
fn escape(bytes: &[u8]) -> String {
    let mut line = String::new();
    for chunk in bytes.utf8_chunks() {
        line += &chunk.valid().replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r");
        line.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    line
}

/// Reverses [`escape`].
fn unescape(mut line: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some((text, rest)) = line.split_once('\\') {
        bytes.extend_from_slice(text.as_bytes());
        let hex = rest.get(1..3).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        let (byte, length) = match (rest.as_bytes().first(), hex) {
            (Some(b'n'), _) => (b'\n', 1),
            (Some(b'r'), _) => (b'\r', 1),
            (Some(b'x'), Some(byte)) => (byte, 3),
            _ => (b'\\', 1),
        };
        bytes.push(byte);
        line = rest.get(length..).unwrap_or_default();
    }
    bytes.extend_from_slice(line.as_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn escaping_is_reversible(
            bytes in prop::collection::vec(prop::sample::select(&b"\\nx4f\n\r\xc3\xa9\xff"[..]), 0..20),
        ) {
            prop_assert!(!escape(&bytes).contains('\n'));
            prop_assert_eq!(unescape(&escape(&bytes)), bytes);
        }
    }
}
