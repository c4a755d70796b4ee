//! In-memory view of the project's text files, for the lints.
//!
//! Lints are functions of a [`Tree`], so their tests can pass a small tree with an injected
//! violation.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use crate::rust_source::Source;
use kontiki_testkit::program::Program;

/// All files, keyed by their `/`-separated path from the root.
#[derive(Default)]
pub struct Tree {
    files: BTreeMap<String, File>,
}

struct File {
    /// The contents, leaked so that lints can borrow from them. A tree is read only once.
    text: &'static str,
    source: OnceLock<Source<'static>>,
}

impl File {
    fn new(text: String) -> File {
        File { text: text.leak(), source: OnceLock::new() }
    }
}

impl Tree {
    /// Reads all tracked and untracked files, except those that git ignores.
    pub fn read(root: &Path) -> Result<Tree> {
        let listing = Program::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(root)
            .output()?;
        let mut files = BTreeMap::new();
        for path in listing.split('\0').filter(|path| !path.is_empty()) {
            let full = root.join(path);
            // Skip deleted files that are still in the index, and symlinks to directories.
            if !full.is_file() {
                continue;
            }
            let bytes = std::fs::read(&full).with_context(|| format!("cannot read {path}"))?;
            // A binary file counts as empty.
            files.insert(path.to_string(), File::new(String::from_utf8(bytes).unwrap_or_default()));
        }
        Ok(Tree { files })
    }

    /// Builds a tree from paths and contents.
    #[cfg(test)]
    pub fn from_files(files: &[(&str, &str)]) -> Tree {
        let files =
            files.iter().map(|(path, text)| (path.to_string(), File::new(text.to_string())));
        Tree { files: files.collect() }
    }

    /// Returns the text of the file at `path`.
    pub fn text(&self, path: &str) -> Option<&str> {
        self.files.get(path).map(|file| file.text)
    }

    /// Returns the tokenized file at `path`, cached across lints.
    pub fn source(&self, path: &str) -> Option<&Source<'static>> {
        let file = self.files.get(path)?;
        Some(file.source.get_or_init(|| Source::scan(file.text)))
    }

    /// Iterates over all files in path order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files.iter().map(|(path, file)| (path.as_str(), file.text))
    }

    /// Iterates over the Rust files.
    pub fn rust(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter().filter(|(path, _)| path.ends_with(".rs"))
    }

    /// Returns the package directories: the crates and `xtask`.
    pub fn packages(&self) -> impl Iterator<Item = &str> {
        self.files
            .keys()
            .filter_map(|path| path.strip_suffix("/Cargo.toml"))
            .filter(|dir| *dir == "xtask" || is_crate_dir(dir))
    }
}

fn is_crate_dir(dir: &str) -> bool {
    dir.strip_prefix("crates/").is_some_and(|name| !name.contains('/'))
}
