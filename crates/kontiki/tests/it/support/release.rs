//! Past releases: the binary of the newest, and the frozen files of all.

use std::fs::File;
use std::path::{Path, PathBuf};

use kontiki_testkit::skip::skipped;

use super::golden;

/// The cluster version of the newest release.
pub(crate) const PREVIOUS_VERSION: u8 = 6;

/// Returns the newest release's binary, or `None` if `cargo xtask released` has not built it. That is
/// an error if `CI` is `true`.
pub(crate) fn previous_release() -> Option<PathBuf> {
    let built = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("released/kontiki-0.6.0");
    let program = std::env::var_os("KONTIKI_RELEASED").map_or_else(built, PathBuf::from);
    if !program.exists() {
        skipped("the previous release is not built: cargo xtask released");
        return None;
    }
    Some(program)
}

/// Unpacks `tests/golden/NAME.tar.zst` into `dir`.
pub(crate) fn unpack(name: &str, dir: &Path) {
    let archive = File::open(golden(&format!("{name}.tar.zst"))).expect("a fixture");
    let archive = zstd::Decoder::new(archive).expect("a decoder");
    tar::Archive::new(archive).unpack(dir).expect("unpack the fixture");
}
