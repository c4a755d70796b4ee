//! Source compatibility check: type-checks each release's programs against the current crates.
//!
//! Calls `rustc` directly with the workspace's libraries. A separate package would resolve different
//! features and recompile all dependencies.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::{RELEASES, unpack};
use kontiki_testkit::program::Program;

/// Enough for a clean build on a slow machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

/// The programs of a release to check.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scope {
    /// The examples, with the libraries that `cargo test --workspace` builds anyway.
    Examples,
    /// Also the integration tests of the libraries.
    All,
}

/// Returns whether all programs compile. A release's patch in `xtask/upgrades/` applies the steps of
/// docs/operate/upgrade.md first.
pub(super) fn check(root: &Path, target: &Path, scope: Scope) -> Result<bool> {
    let messages = Program::new("cargo")
        .args(match scope {
            Scope::Examples => ["build", "--examples"],
            Scope::All => ["check", "--all-targets"],
        })
        .args(["--workspace", "--message-format", "json-render-diagnostics"])
        .current_dir(root)
        .output_with_timeout(BUILD_TIMEOUT)?;
    let externs: Vec<String> =
        libraries(&messages).iter().map(|(name, path)| format!("--extern={name}={path}")).collect();
    let mut all_compile = true;
    for commit in RELEASES.map(|release| release.commit) {
        let source = unpack(root, target, commit)?;
        let patch = root.join(format!("xtask/upgrades/{commit}.patch"));
        if patch.exists() {
            Program::new("patch")
                .args(["-p1", "-i"])
                .args([patch])
                .current_dir(&source)
                .output()?;
        }
        let listing = ["ls-tree", "-r", "--name-only", commit];
        for file in Program::new("git").args(listing).current_dir(root).output()?.lines() {
            let Some(kind) = target_flag(file, scope) else { continue };
            let compiles = Program::new("rustc")
                .args(["--edition=2024", "--emit=metadata", "--cap-lints=allow", kind, file])
                .args([format!("-Ldependency={}", target.join("debug/deps").display())])
                .args(&externs)
                // Tests name these in `env!`. They never run, so any value will do.
                .env("CARGO", "")
                .env("CARGO_PKG_NAME", "")
                .env("CARGO_MANIFEST_DIR", "")
                .env("CARGO_TARGET_TMPDIR", "")
                .current_dir(&source)
                .succeeds()?;
            println!("{commit}/{file}: {}", if compiles { "compiles" } else { "DOES NOT COMPILE" });
            all_compile &= compiles;
        }
        fs::remove_dir_all(&source)?;
    }
    Ok(all_compile)
}

/// Returns rustc's flag for the kind of program whose root is `file`, if that is in scope.
fn target_flag(file: &str, scope: Scope) -> Option<&'static str> {
    let parts: Vec<&str> = file.strip_prefix("crates/")?.strip_suffix(".rs")?.split('/').collect();
    match parts[..] {
        [_, "examples", _] => Some("--crate-type=bin"),
        // These test a binary.
        ["kontiki" | "raft-comparison", ..] => None,
        [_, "tests", _] | [_, "tests", _, "main"] if scope == Scope::All => Some("--test"),
        _ => None,
    }
}

/// Returns each library's file from Cargo's JSON messages. A library that build scripts also use may
/// be built twice; our crates use the copy that is only checked, or else the one with more
/// features.
fn libraries(messages: &str) -> BTreeMap<String, String> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut messages: Vec<Value> = messages.collect();
    messages.retain(|message| {
        message["profile"]["test"] == false && message["target"]["crate_types"][0] != "bin"
    });
    messages.sort_by_key(|message| {
        let is_only_checked = message["filenames"][1].is_null();
        (is_only_checked, message["features"].as_array().map(Vec::len))
    });
    let library = |message: &Value| {
        let (name, file) = (&message["target"]["name"], &message["filenames"][0]);
        Some((name.as_str()?.to_owned(), file.as_str()?.to_owned()))
    };
    // Later entries replace earlier ones.
    let mut libraries = BTreeMap::new();
    libraries.extend(messages.iter().filter_map(library));
    libraries
}
