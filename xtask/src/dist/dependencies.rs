//! The packages' list of third-party crates and their licences.

use anyhow::Result;
use kontiki_testkit::program::Program;
use std::collections::BTreeSet;
use std::path::Path;

const PREFACE: &str = "# Dependencies\n\nThe crates in the binary or its build.\n\n\
                       | crate | licence |\n|---|---|\n";

/// Returns the list as Markdown.
pub(super) fn page(root: &Path) -> Result<String> {
    let tree = Program::new("cargo")
        .args(["tree", "--locked", "--package=kontiki", "--edges=no-dev", "--prefix=none"])
        .args(["--color=never", "--format=| {p} | {l} |"])
        .current_dir(root)
        .output()?
        // Cargo marks a repeated crate.
        .replace(" (*)", "");
    let rows: BTreeSet<&str> =
        tree.split_inclusive('\n').filter(|row| !row.starts_with("| kontiki")).collect();
    Ok([PREFACE].into_iter().chain(rows).collect())
}
