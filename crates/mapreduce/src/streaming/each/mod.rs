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

use kontiki_platform::escape::Escaper;

pub use code::{code_checksum, collect_written_files};
pub use differences::{Differences, ItemSample};
pub use manifest::{
    COMMAND_FILE, FAILED_DIR, ITEMS_FILE, Item, Manifest, OnNewCode, ResumeOptions,
};
pub use slots::reserve_slots;
pub use template::Template;
pub(crate) use wave::Wave;
pub use wave::{EachJob, FAILED_COUNTER};

/// The stored form of items, words and paths: one line of UTF-8.
const LINE: Escaper =
    Escaper { short: &[(b'\\', b'\\'), (b'\n', b'n'), (b'\r', b'r')], is_special: |_| false };

fn escape(bytes: &[u8]) -> String {
    LINE.escape(bytes)
}

fn unescape(line: &str) -> Vec<u8> {
    LINE.unescape(line)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn stored_form_is_stable() {
        assert_eq!(escape(b"a\\\n\r\t\xc3\xa9\xff"), "a\\\\\\n\\r\t\u{e9}\\xff");
    }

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
