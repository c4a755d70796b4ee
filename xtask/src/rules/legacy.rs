//! Lint that confines the transaction protocol of cluster version 2 to modules named `legacy_v2`.

use super::Finding;
use crate::rust_source::{Kind, Source};
use crate::tree::Tree;

const HINT: &str = "use the current protocol's types, or move the code into legacy_v2";

/// Parts of the names that lead to the protocol, including its released paths.
const NAMES: [&str; 4] = ["legacy_v2", "TxnStep", "TxnView", "group_lock_key"];

/// The files that may hand over to `legacy_v2`.
const ENTRY_POINTS: &[&str] = &[
    // Old entries in a log.
    "commands/src/lib.rs",
    "commands/src/command/mod.rs",
    "commands/src/command/dispatch/long_writes.rs",
    "commands/src/command/txn/control_encoding.rs",
    "commands/src/proposal/mod.rs",
    "kv/src/machine/effects.rs",
    "kv/src/machine/write.rs",
    // Old locks, and their recovery.
    "kv/src/locks/mod.rs",
    "bulk/src/offline/transactions.rs",
    "replica/src/core/mod.rs",
    "replica/src/core/routing.rs",
    "replica/src/core/txn.rs",
];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let first_use = |(path, text): (&str, &str)| {
        let file = path.strip_prefix("crates/").filter(|file| !ENTRY_POINTS.contains(file))?;
        let mut modules = file.strip_suffix(".rs")?.split('/');
        if modules.any(|module| ["legacy_v2", "replay", "compat", "tests"].contains(&module)) {
            return None;
        }
        let tokens = Source::scan(text).without_tests().tokens;
        let used = tokens.windows(2).filter(|pair| pair[0].text != "mod").map(|pair| pair[1]);
        let mut words = used.filter(|token| token.kind == Kind::Word);
        let word = words.find(|word| NAMES.iter().any(|name| word.text.contains(name)))?;
        Some(Finding::at(
            path,
            word.line,
            format!("{} belongs to cluster version 2", word.text),
            HINT,
        ))
    };
    tree.iter().filter_map(first_use).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_uses_outside_the_entry_points() {
        for (path, text, expected) in [
            ("crates/kv/src/gc.rs", "use crate::legacy_v2::Held;", 1),
            ("crates/node/src/a.rs", "use kontiki_kv::{Reply, TxnStep};", 1),
            ("crates/kv/src/lib.rs", "pub mod legacy_v2; // TxnStep", 0),
            ("crates/kv/src/locks/mod.rs", "use crate::legacy_v2;", 0),
            ("crates/kv/src/legacy_v2/a.rs", "use super::TxnStep;", 0),
        ] {
            assert_eq!(inspect(&Tree::from_files(&[(path, text)])).len(), expected, "{path}");
        }
    }
}
