//! The binaries of past releases, which `cargo xtask released` builds.

use std::path::{Path, PathBuf};

use kontiki_testkit::skip::skipped;

/// A commit that is treated as a release.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Release {
    /// Commit ea28346, with cluster version 1: strings in one database.
    First,
    /// Commit 3559ac7, with cluster version 2.
    Second,
    /// Commit 97f334e2, with cluster version 3.
    Third,
    /// Commit 611dd214, with cluster version 4.
    Fourth,
    /// Commit be10e32a, with cluster version 5.
    Fifth,
    /// Commit 650845d6, with cluster version 6.
    Sixth,
}

impl Release {
    /// The newest release, whose cluster version is the one before the current one.
    pub(crate) const PREVIOUS: Self = Self::Sixth;

    pub(crate) fn cluster_version(self) -> u8 {
        self as u8 + 1
    }

    /// Returns the release's binary, or `None` if it has not been built. That is an error if `CI`
    /// is `true`.
    pub(crate) fn program(self) -> Option<PathBuf> {
        let (variable, name) = match self {
            Self::First => ("KONTIKI_RELEASED", "kontiki"),
            Self::Second => ("KONTIKI_RELEASED_3559AC7", "kontiki-3559ac7"),
            Self::Third => ("KONTIKI_RELEASED_97F334E2", "kontiki-97f334e2"),
            Self::Fourth => ("KONTIKI_RELEASED_611DD214", "kontiki-611dd214"),
            Self::Fifth => ("KONTIKI_RELEASED_BE10E32A", "kontiki-be10e32a"),
            Self::Sixth => ("KONTIKI_RELEASED_650845D6", "kontiki-650845d6"),
        };
        let built = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("released").join(name);
        let program = std::env::var_os(variable).map_or_else(built, PathBuf::from);
        if !program.exists() {
            let reason = "the releases are not built: cargo xtask released";
            skipped(reason);
            return None;
        }
        Some(program)
    }
}
