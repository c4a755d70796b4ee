//! Lint for Rust files that no target of their package reaches.

use super::{Finding, modules};
use crate::tree::Tree;

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for dir in tree.packages() {
        let reachable_files = modules::reachable_files(tree, dir);
        let files = tree
            .rust()
            .filter(|(path, _)| path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/')));
        let unreachable = files.filter(|(path, _)| !reachable_files.contains_key(*path));
        findings.extend(unreachable.map(|(path, _)| {
            Finding::in_file(
                path,
                "no target reaches this file",
                "declare it as a module or delete it",
            )
        }));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_undeclared_file() {
        let tree = Tree::from_files(&[
            ("crates/kv/Cargo.toml", "[package]\nname = \"kontiki-kv\"\n"),
            ("crates/kv/src/lib.rs", "mod alive; // mod dead;"),
            ("crates/kv/src/alive.rs", ""),
            ("crates/kv/src/dead.rs", ""),
        ]);
        let findings = inspect(&tree);
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].location, "crates/kv/src/dead.rs");
    }
}
