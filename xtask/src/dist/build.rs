//! The inputs and directories that all packages share.

use std::path::{Path, PathBuf};

/// The context of a run of `cargo xtask dist`.
pub(super) struct Build<'a> {
    pub(super) root: &'a Path,
    pub(super) binary: PathBuf,
    pub(super) version: String,
    /// The directory for the finished packages.
    pub(super) output: PathBuf,
    pub(super) scratch: PathBuf,
}
