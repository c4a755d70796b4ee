//! Source compatibility check: type-checks the previous release's documented programs against the current
//! crates. Only the public libraries are bound; the other crates' APIs are internal.
//!
//! Calls `rustc` directly with the workspace's libraries. A separate package would resolve different
//! features and recompile all dependencies.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{COMMIT, unpack};
use kontiki_testkit::program::Program;

/// Enough for a clean build on a slow machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

/// The libraries whose released examples must keep compiling.
const PUBLIC_CRATES: [&str; 4] = ["raft", "wal", "client", "mapreduce"];

/// The pages whose Rust code is a whole program.
const PAGES: [&str; 2] = ["docs/guide/client.md", "docs/guide/own-job.md"];

/// Returns whether all programs of the release compile.
pub(super) fn check(root: &Path, target: &Path) -> Result<bool> {
    // These are the libraries that `cargo test --workspace` builds anyway.
    let messages = Program::new("cargo")
        .args(["build", "--examples", "--workspace", "--message-format", "json-render-diagnostics"])
        .current_dir(root)
        .output_with_timeout(BUILD_TIMEOUT)?;
    let flags = library_flags(&messages);
    let unpacked = unpack(root, target)?;
    let source = unpacked.path();
    let listing = ["ls-tree", "-r", "--name-only", COMMIT];
    let listing = Program::new("git").args(listing).current_dir(root).output()?;
    let mut files: Vec<String> =
        listing.lines().filter(|file| is_public_example(file)).map(String::from).collect();
    for page in PAGES {
        let text = fs::read_to_string(source.join(page))?;
        let program = rust_block(&text).with_context(|| format!("{page} has no Rust code"))?;
        let file = page.replace(".md", ".rs");
        fs::write(source.join(&file), program)?;
        files.push(file);
    }
    let mut all_compile = true;
    for file in files {
        let compiles = Program::new("rustc")
            .args(["--edition=2024", "--emit=metadata", "--cap-lints=allow", &file])
            .args(&flags)
            .current_dir(source)
            .succeeds()?;
        println!("{COMMIT}/{file}: {}", if compiles { "compiles" } else { "DOES NOT COMPILE" });
        all_compile &= compiles;
    }
    Ok(all_compile)
}

fn is_public_example(file: &str) -> bool {
    let parts: Vec<&str> = file.split('/').collect();
    matches!(parts[..], ["crates", name, "examples", _] if PUBLIC_CRATES.contains(&name))
}

/// Returns the first block of Rust code in a Markdown page.
fn rust_block(page: &str) -> Option<&str> {
    Some(page.split_once("```rust\n")?.1.split_once("\n```")?.0)
}

/// Returns the `rustc` flags that supply each library in Cargo's JSON messages. A library that build
/// scripts also use may be built twice; our crates use the copy that is only checked, or else the one
/// with more features.
fn library_flags(messages: &str) -> Vec<String> {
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
    let mut flags = Vec::new();
    let mut by_name = BTreeMap::new();
    for (name, file) in messages.iter().filter_map(library) {
        // Cargo builds each crate in a directory of its own.
        flags
            .extend(Path::new(&file).parent().map(|dir| format!("-Ldependency={}", dir.display())));
        by_name.insert(name, file);
    }
    flags.extend(by_name.iter().map(|(name, file)| format!("--extern={name}={file}")));
    flags
}
