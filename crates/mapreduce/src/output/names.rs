//! Naming schemes for output files.

use serde::{Deserialize, Serialize};

/// The file that describes an output. The dot keeps it out of `cat DIR/*`, and out of a job's input.
pub const DESCRIPTOR_FILE: &str = ".output.json";

/// The empty file that marks an output with Hadoop's names as complete.
pub const SUCCESS_FILE: &str = "_SUCCESS";

/// The temporary name of a file that describes an output.
pub const STAGED_FILE: &str = ".staged";

/// The directory in which `--keep-work` leaves a job's temporary files.
pub(crate) const KEPT_WORK_DIR: &str = "_work";

/// Returns the map task whose skipped records are in the file `name`: `skipped-TASK[-ATTEMPT]`.
pub(crate) fn skipped_task(name: &str) -> Option<u32> {
    let rest = name.strip_prefix("skipped-")?;
    let task =
        rest.split_once('-').filter(|(_, attempt)| is_token(attempt)).map_or(rest, |it| it.0);
    task.parse().ok().filter(|number: &u32| number.to_string() == task)
}

/// Returns whether `text` is a `u64` in 16 hexadecimal digits.
pub(crate) fn is_token(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Splits a path or URL after its last slash.
pub(crate) fn split_path(path: &[u8]) -> (&[u8], &[u8]) {
    path.split_at(memchr::memrchr(b'/', path).map_or(0, |slash| slash + 1))
}

/// Returns whether `path` is named like an output file, which may have been compressed since.
pub(crate) fn is_part(path: &[u8]) -> bool {
    let stem = split_path(path).1.split(|byte| *byte == b'.').next().unwrap_or_default();
    Names::number(&String::from_utf8_lossy(stem)).is_some()
}

/// Like [`is_part`], but excludes Hadoop's names, which other programs also use.
pub(crate) fn is_native_part(path: &[u8]) -> bool {
    split_path(path).1.starts_with(b"mr-out-") && is_part(path)
}

/// The naming scheme for a job's output files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Names {
    /// `mr-out-2`.
    #[default]
    Plain,
    /// `mr-out-002`, zero-padded so that names sort in output order.
    Padded,
    /// `part-00002`, as in Hadoop.
    Hadoop,
}

impl Names {
    /// Returns the name of output `number`.
    pub fn file_name(self, number: u32) -> String {
        match self {
            Self::Plain => format!("mr-out-{number}"),
            Self::Padded => format!("mr-out-{number:03}"),
            Self::Hadoop => format!("part-{number:05}"),
        }
    }

    /// Parses the output number from a file name in any scheme, including Hadoop's `part-r-00002`.
    pub fn number(name: &str) -> Option<u32> {
        let number = match name.strip_prefix("part-") {
            Some(rest) => rest.strip_prefix("r-").or(rest.strip_prefix("m-")).unwrap_or(rest),
            None => name.strip_prefix("mr-out-")?,
        };
        let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| number.parse().ok()).flatten()
    }
}
