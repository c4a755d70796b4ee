//! Lint for Rust files over 900 lines, which rarely cover a single concept.

use super::Finding;
use crate::tree::Tree;

const LINES_MAX: usize = 900;

/// Exempt files, each with a reason.
const EXCEPTIONS: [(&str, &str); 2] = [
    ("crates/net/src/generated/kontiki.v1.rs", "generated"),
    ("crates/mapreduce/src/rpc/generated/kontiki.mapreduce.v1.rs", "generated"),
];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    inspect_with(tree, &EXCEPTIONS)
}

fn inspect_with(tree: &Tree, exceptions: &[(&str, &str)]) -> Vec<Finding> {
    let excepted = |path: &str| exceptions.iter().any(|(file, _)| *file == path);
    let long = tree.rust().map(|(path, text)| (path, text.lines().count()));
    let long = long.filter(|(path, lines)| *lines > LINES_MAX && !excepted(path));
    let hint = "split the file, or exempt it with a reason in xtask/src/rules/file_size.rs";
    let mut findings: Vec<Finding> =
        long.map(|(path, lines)| Finding::in_file(path, format!("{lines} lines"), hint)).collect();
    let stale = exceptions
        .iter()
        .filter(|(file, _)| tree.text(file).is_none_or(|text| text.lines().count() <= LINES_MAX));
    findings.extend(stale.map(|(file, _)| {
        Finding::in_file(file, "a stale exemption", "remove it from xtask/src/rules/file_size.rs")
    }));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_long_file_unless_exempt() {
        let long = "// x\n".repeat(LINES_MAX + 1);
        let tree = Tree::from_files(&[
            ("crates/kv/src/a.rs", &long),
            ("crates/kv/src/b.rs", "// short\n"),
        ]);
        assert_eq!(inspect_with(&tree, &[]).len(), 1);
        assert_eq!(inspect_with(&tree, &[("crates/kv/src/a.rs", "a table")]), []);
    }

    #[test]
    fn reports_stale_exemption() {
        let tree = Tree::from_files(&[("crates/kv/src/b.rs", "// short\n")]);
        assert_eq!(inspect_with(&tree, &[("crates/kv/src/b.rs", "was long")]).len(), 1);
    }
}
