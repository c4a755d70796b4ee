//! Lint that confines the cluster versions below 6 to the code that replays their entries.
//!
//! No group serves requests at such a version, so any other check of one is dead code.

use super::Finding;
use crate::rust_source::Source;
use crate::tree::Tree;

const HINT: &str = "for replay, use a rule of values/src/rules.rs; otherwise delete the check";

/// The constants of `ClusterVersion` that are below the oldest served version.
const OLD_VERSIONS: [&str; 5] = ["FIRST", "SECOND", "THIRD", "FOURTH", "FIFTH"];

/// The definition of the versions, and the table of rules.
const EXEMPT_FILES: [&str; 2] =
    ["crates/types/src/cluster_version.rs", "crates/values/src/rules.rs"];

/// The directories and files of replay code and of tests.
const EXEMPT_PARTS: [&str; 3] = ["replay", "tests", "tests.rs"];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.rust().filter(|(path, _)| !is_exempt(path)) {
        let source = Source::scan(text).without_tests();
        for (name, line) in source.paths() {
            if name.split_once("ClusterVersion::").is_some_and(|(_, it)| OLD_VERSIONS.contains(&it))
            {
                findings.push(Finding::at(path, line, format!("`{name}` is not served"), HINT));
            }
        }
    }
    findings
}

fn is_exempt(path: &str) -> bool {
    EXEMPT_FILES.contains(&path) || path.split('/').any(|part| EXEMPT_PARTS.contains(&part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_old_versions_outside_replay() {
        let old = "fn f() { version < ClusterVersion::FIFTH }";
        for (path, text, expected) in [
            ("crates/kv/src/gc.rs", old, 1),
            ("crates/sim/src/a.rs", "const A: V = kontiki_types::ClusterVersion::FIRST;", 1),
            ("crates/kv/src/gc.rs", "fn f() { version < ClusterVersion::SEVENTH }", 0),
            ("crates/kv/src/gc.rs", "// ClusterVersion::FIFTH", 0),
            ("crates/kv/src/gc.rs", &format!("#[cfg(test)]\nmod tests {{ {old} }}"), 0),
            ("crates/kv/src/replay/checkpoint.rs", old, 0),
            ("crates/kv/tests/it/watch.rs", old, 0),
            ("crates/values/src/rules.rs", old, 0),
            ("crates/bulk/src/offline/replay.rs", old, 1),
        ] {
            let findings = inspect(&Tree::from_files(&[(path, text)]));
            assert_eq!(findings.len(), expected, "{path}: {text}");
        }
    }
}
