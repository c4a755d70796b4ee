//! Check that no released enum, struct or trait of a public library has grown in a way that breaks programs.
//!
//! `cargo-semver-checks` compares rustdoc's JSON for the newest release and for the working tree. Each
//! release has the types of the earlier ones. The JSON is built here, for the whole workspace at once,
//! because the tool would compile the dependencies again for each crate.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_testkit::program::Program;

use super::{PUBLIC_CRATES, unpack};

/// The lints that fail the check. Those for missing items do not, since they cannot follow a re-export
/// from another crate; the type check of the released programs covers that.
const GROWTH_LINTS: [&str; 11] = [
    "constructible_struct_adds_field",
    "constructible_struct_adds_private_field",
    "enum_marked_non_exhaustive",
    "enum_struct_variant_field_added",
    "enum_tuple_variant_field_added",
    "enum_variant_added",
    "enum_variant_marked_non_exhaustive",
    "struct_marked_non_exhaustive",
    "trait_associated_const_added",
    "trait_associated_type_added",
    "trait_method_added",
];

/// The exit code of `cargo-semver-checks` for a complete run in which some lint has failed.
const LINT_FAILURE: i32 = 100;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns whether the public types of `commit` have kept their shape.
pub(super) fn check(root: &Path, target: &Path, commit: &str) -> Result<bool> {
    let source = unpack(root, target, commit)?;
    let released = document(&source, target, commit)?;
    fs::remove_dir_all(&source)?;
    let current = document(root, target, "current")?;
    let mut files: Vec<_> = fs::read_dir(&released)?.collect::<Result<_, _>>()?;
    files.retain(|file| {
        PUBLIC_CRATES.iter().any(|name| file.file_name() == *format!("kontiki_{name}.json"))
    });
    files.sort_by_key(fs::DirEntry::file_name);
    ensure!(!files.is_empty(), "rustdoc wrote no JSON for {commit}");
    let mut is_compatible = true;
    for file in files {
        let output = Program::new("cargo-semver-checks")
            .args(["semver-checks", "--color=never", "--release-type=minor", "--baseline-rustdoc"])
            .args([file.path()])
            .args(["--current-rustdoc"])
            .args([current.join(file.file_name())])
            .run_with_timeout(TIMEOUT)?;
        ensure!(matches!(output.code, Some(0 | LINT_FAILURE)), "{}", output.stderr);
        let failures: Vec<&str> = growth_failures(&output.stdout).collect();
        let verdict = if failures.is_empty() { "compatible" } else { "HAS GROWN" };
        println!("{commit}/{}: {verdict}", file.file_name().to_string_lossy());
        failures.iter().for_each(|failure| println!("{failure}"));
        is_compatible &= failures.is_empty();
    }
    Ok(is_compatible)
}

/// Writes rustdoc's JSON for the libraries in `source`, and returns its directory.
fn document(source: &Path, target: &Path, name: &str) -> Result<PathBuf> {
    const FLAGS: &str = "-Zunstable-options --output-format=json --cap-lints=allow \
                         --document-private-items --document-hidden-items";
    let (build, json) = (target.join("released/rustdoc"), target.join("released/json").join(name));
    if json.exists() {
        fs::remove_dir_all(&json)?;
    }
    let is_built = Program::new("cargo")
        .args(["doc", "--quiet", "--locked", "--workspace", "--lib", "--no-deps", "--target-dir"])
        .args([&build])
        .args(["kontiki-protos", "kontiki-raft-comparison"].map(|it| format!("--exclude={it}")))
        // JSON output is unstable.
        .env("RUSTC_BOOTSTRAP", "1")
        .env("RUSTDOCFLAGS", FLAGS)
        .current_dir(source)
        .succeeds()?;
    ensure!(is_built, "rustdoc fails for {name}");
    fs::create_dir_all(&json)?;
    for file in fs::read_dir(build.join("doc"))? {
        let file = file?;
        if file.path().extension().is_some_and(|extension| extension == "json") {
            fs::rename(file.path(), json.join(file.file_name()))?;
        }
    }
    Ok(json)
}

/// Returns the sections of a report that are about [`GROWTH_LINTS`].
fn growth_failures(report: &str) -> impl Iterator<Item = &str> {
    report.split("--- failure ").skip(1).filter(|section| {
        section.split_once(':').is_some_and(|(lint, _)| GROWTH_LINTS.contains(&lint))
    })
}

#[cfg(test)]
mod tests {
    use super::growth_failures;

    #[test]
    fn reports_only_growth() {
        let report = "\n--- failure struct_missing: removed ---\n  struct Moved\n\
                      \n--- failure enum_variant_added: added ---\n  variant Condition:Slow\n";
        let failures: Vec<&str> = growth_failures(report).collect();
        assert_eq!(failures, ["enum_variant_added: added ---\n  variant Condition:Slow\n"]);
    }
}
