//! C libraries that tests load into a node with `LD_PRELOAD`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_testkit::skip::skipped;

/// Compiles a library in `dir`, and returns its path. Reports the test as skipped without Linux or a
/// C compiler.
pub(crate) fn build(dir: &Path, source: &str) -> Option<PathBuf> {
    let (file, library) = (dir.join("preload.c"), dir.join("preload.so"));
    fs::write(&file, source).expect("write the file");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .args([&library, &file])
        .arg("-ldl")
        .status();
    let is_built = cfg!(target_os = "linux") && built.is_ok_and(|status| status.success());
    if !is_built {
        skipped("cc cannot build a preloaded library");
    }
    is_built.then_some(library)
}
