//! Source compatibility check: type-checks each release's examples against the current crates.
//!
//! Calls `rustc` directly with the libraries that `cargo test --workspace` builds anyway. A
//! separate package would resolve different features and recompile all dependencies.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::{RELEASES, Release};
use kontiki_testkit::program::Program;

/// Enough for a clean build on a slow machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns whether all examples compile.
pub(super) fn check(root: &Path, target: &Path) -> Result<bool> {
    let messages = Program::new("cargo")
        .args(["build", "--workspace", "--examples", "--message-format", "json-render-diagnostics"])
        .current_dir(root)
        .output_with_timeout(BUILD_TIMEOUT)?;
    let externs: Vec<String> =
        libraries(&messages).iter().map(|(name, path)| format!("--extern={name}={path}")).collect();
    let scratch = target.join("released/examples");
    let mut all_compile = true;
    for release in &RELEASES {
        for example in unpack(root, release, &scratch)? {
            let compiles = Program::new("rustc")
                .args(["--edition=2024", "--emit=metadata", "--cap-lints=allow", "--out-dir"])
                .args([&scratch, &example])
                .args([format!("-Ldependency={}", target.join("debug/deps").display())])
                .args(&externs)
                .current_dir(root)
                .succeeds()?;
            let verdict = if compiles { "compiles" } else { "DOES NOT COMPILE" };
            println!("{}: {verdict}", example.strip_prefix(&scratch)?.display());
            all_compile &= compiles;
        }
    }
    fs::remove_dir_all(&scratch)?;
    Ok(all_compile)
}

/// Returns each library's rlib from Cargo's JSON messages. A library that build scripts also use may
/// be built twice; our crates link the copy with more features.
fn libraries(messages: &str) -> BTreeMap<String, String> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut messages: Vec<Value> = messages.collect();
    messages.sort_by_key(|message| message["features"].as_array().map(Vec::len));
    let library = |message: &Value| {
        let mut files = message["filenames"].as_array()?.iter().filter_map(Value::as_str);
        let rlib = files.find(|file| file.ends_with(".rlib"))?;
        Some((message["target"]["name"].as_str()?.to_owned(), rlib.to_owned()))
    };
    // Later entries replace earlier ones.
    let mut libraries = BTreeMap::new();
    libraries.extend(messages.iter().filter_map(library));
    libraries
}

/// Writes the examples of a release below `scratch`, with its documented upgrades applied.
fn unpack(root: &Path, release: &Release, scratch: &Path) -> Result<Vec<PathBuf>> {
    let git = |arguments: &[&str]| Program::new("git").args(arguments).current_dir(root).output();
    let files = git(&["ls-tree", "-r", "--name-only", release.commit, "crates"])?;
    let mut examples = Vec::new();
    for file in files.lines().filter(|file| file.contains("/examples/") && file.ends_with(".rs")) {
        let text = git(&["show", &format!("{}:{file}", release.commit)])?;
        let text = release.upgrades.iter().fold(text, |text, (old, new)| text.replace(old, new));
        let path = scratch.join(release.commit).join(file);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&path, text)?;
        examples.push(path);
    }
    Ok(examples)
}
