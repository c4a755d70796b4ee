//! Lint for unused dependencies.
//!
//! rustc's `unused_crate_dependencies` does not fit: it judges each target separately, so every
//! test and example reports the package's other dependencies. It also ignores the workspace table.
//! So does cargo-machete, which either skips dev-dependencies or misreports build dependencies.

use super::{Finding, modules};
use crate::tree::Tree;
use std::collections::BTreeSet;
use toml::{Table, Value};

const KINDS: [&str; 3] = ["dependencies", "build-dependencies", "dev-dependencies"];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut used_anywhere = BTreeSet::new();
    for dir in tree.packages() {
        let path = format!("{dir}/Cargo.toml");
        let keys = dependencies(tree, &path);
        let tokens = tokens(tree, dir);
        let unused = keys.iter().filter(|key| !tokens.contains(key.replace('-', "_").as_str()));
        findings.extend(
            unused.map(|key| {
                Finding::in_file(&path, format!("unused dependency {key}"), "remove it")
            }),
        );
        used_anywhere.extend(keys);
    }
    for key in workspace_dependencies(tree) {
        if !used_anywhere.contains(&key) {
            let message = format!("unused workspace dependency {key}");
            findings.push(Finding::in_file("Cargo.toml", message, "remove it"));
        }
    }
    findings
}

/// Returns the keys of all dependency tables.
fn dependencies(tree: &Tree, manifest: &str) -> BTreeSet<String> {
    let manifest: Table = tree.text(manifest).unwrap_or_default().parse().unwrap_or_default();
    let tables = KINDS.iter().filter_map(|kind| manifest.get(*kind).and_then(Value::as_table));
    tables.flat_map(Table::keys).cloned().collect()
}

/// Returns the workspace dependencies, except our own crates, which may be listed for future use.
fn workspace_dependencies(tree: &Tree) -> Vec<String> {
    let manifest: Table = tree.text("Cargo.toml").unwrap_or_default().parse().unwrap_or_default();
    let table = manifest.get("workspace").and_then(|table| table.get("dependencies")?.as_table());
    let keys = table.into_iter().flat_map(Table::keys);
    keys.filter(|key| !key.starts_with("kontiki-")).cloned().collect()
}

/// Returns the distinct tokens in a package's Rust sources, including those that it reaches by
/// `#[path]`.
fn tokens<'a>(tree: &'a Tree, dir: &str) -> BTreeSet<&'a str> {
    let included = modules::reachable_files(tree, dir);
    let files = tree.rust().filter(|(path, _)| {
        path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
            || included.contains_key(*path)
    });
    let sources = files.filter_map(|(path, _)| tree.source(path));
    sources.flat_map(|source| &source.tokens).map(|token| token.text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_unused_dependencies() {
        let tree = Tree::from_files(&[
            (
                "Cargo.toml",
                "[workspace.dependencies]\nbytes = \"1\"\nslog = \"2\"\nkontiki-x = \"1\"\n",
            ),
            (
                "crates/kv/Cargo.toml",
                "[package]\nname = \"kontiki-kv\"\n[dependencies]\nbytes = \"1\"\n\
                 tokio-stream = \"1\"\n[dev-dependencies]\nproptest = \"1\"\n",
            ),
            ("crates/kv/src/lib.rs", "use bytes::Bytes; // proptest"),
            ("crates/kv/tests/it.rs", "tokio_stream::iter();"),
        ]);
        let messages = inspect(&tree);
        let messages: Vec<&str> = messages.iter().map(|finding| finding.message.as_str()).collect();
        assert_eq!(messages, ["unused dependency proptest", "unused workspace dependency slog"]);
    }
}
