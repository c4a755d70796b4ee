//! Module resolution: the Rust files of each package, and which of them are test-only.

use crate::rust_source::{Kind, Source, Token, is_test_attribute, skip_group};
use crate::tree::Tree;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The kind of target that reaches a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Usage {
    /// Compiled only for tests, examples or benchmarks.
    Tests,
    /// Part of a library, binary or build script.
    Product,
}

/// Returns every file reachable from the targets of the package in `dir`.
pub fn reachable_files(tree: &Tree, dir: &str) -> BTreeMap<String, Usage> {
    let mut files = BTreeMap::new();
    for (root, usage) in roots(tree, dir) {
        visit(tree, &root, parent_dir(&root), usage, &mut files);
    }
    files
}

/// Returns the root files of the package's targets, both auto-discovered and declared.
fn roots(tree: &Tree, dir: &str) -> Vec<(String, Usage)> {
    let mut roots = vec![
        (format!("{dir}/src/lib.rs"), Usage::Product),
        (format!("{dir}/src/main.rs"), Usage::Product),
        (format!("{dir}/build.rs"), Usage::Product),
    ];
    let kinds = [
        ("src/bin", Usage::Product),
        ("tests", Usage::Tests),
        ("examples", Usage::Tests),
        ("benches", Usage::Tests),
    ];
    for (kind, usage) in kinds {
        let prefix = format!("{dir}/{kind}/");
        let found = tree.rust().map(|(path, _)| path).filter(|path| is_target(path, &prefix));
        roots.extend(found.map(|path| (path.to_string(), usage)));
    }
    let manifest = tree.text(&format!("{dir}/Cargo.toml")).unwrap_or_default();
    let manifest: Table = manifest.parse().unwrap_or_default();
    for (kind, usage) in [
        ("lib", Usage::Product),
        ("bin", Usage::Product),
        ("test", Usage::Tests),
        ("example", Usage::Tests),
        ("bench", Usage::Tests),
    ] {
        let targets = match manifest.get(kind) {
            Some(Value::Array(targets)) => targets.as_slice(),
            Some(table) => std::slice::from_ref(table),
            None => &[],
        };
        let paths = targets.iter().filter_map(|target| target.get("path")?.as_str());
        roots.extend(paths.map(|path| (format!("{dir}/{path}"), usage)));
    }
    roots.retain(|(path, _)| tree.text(path).is_some());
    roots
}

/// Returns whether `path` is a target root: only `tests/x.rs` and `tests/x/main.rs` forms are.
fn is_target(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| match rest.split_once('/') {
        None => true,
        Some((_, file)) => file == "main.rs",
    })
}

/// Records `path` and recurses into its submodules, which live in `below`.
fn visit(
    tree: &Tree,
    path: &str,
    module_dir: &str,
    usage: Usage,
    files: &mut BTreeMap<String, Usage>,
) {
    let Some(source) = tree.source(path) else { return };
    // Skip a file already visited with the same or a stronger use.
    if files.get(path).is_some_and(|known| *known >= usage) {
        return;
    }
    files.insert(path.to_string(), usage);
    for declared in declarations(source) {
        let usage = if declared.test { Usage::Tests } else { usage };
        let inside =
            declared.inside.iter().fold(module_dir.to_string(), |at, name| format!("{at}/{name}"));
        match declared.target {
            Target::Path(relative) => {
                let file = normalize(&format!("{}/{relative}", parent_dir(path)));
                visit(tree, &file, parent_dir(&file), usage, files);
            }
            Target::Module(name) => {
                let module_dir = format!("{inside}/{name}");
                visit(tree, &format!("{module_dir}.rs"), &module_dir, usage, files);
                visit(tree, &format!("{module_dir}/mod.rs"), &module_dir, usage, files);
            }
        }
    }
}

struct Declaration<'a> {
    /// The enclosing inline modules.
    inside: Vec<&'a str>,
    target: Target<'a>,
    test: bool,
}

enum Target<'a> {
    /// `mod name;`
    Module(&'a str),
    /// `#[path = "…"] mod name;` or `include!("…")`.
    Path(&'a str),
}

fn declarations<'a>(source: &Source<'a>) -> Vec<Declaration<'a>> {
    let tokens = &source.tokens;
    let mut found = Vec::new();
    let mut modules: Vec<(&str, usize, bool)> = Vec::new();
    let mut depth = 0usize;
    let mut attributes = Attributes::default();
    let mut at = 0;
    while at < tokens.len() {
        let token = tokens[at];
        let next = tokens.get(at + 1).map_or("", |next| next.text);
        let after = tokens.get(at + 2).map_or("", |after| after.text);
        let inside_test = modules.iter().any(|(_, _, test)| *test);
        let names = || modules.iter().map(|(name, _, _)| *name).collect();
        match token.text {
            "#" if next == "[" => {
                attributes.read(&tokens[at..]);
                at = skip_group(tokens, at + 1);
                continue;
            }
            "mod" if token.kind == Kind::Word && after == ";" => {
                let target = attributes.path.map_or(Target::Module(next), Target::Path);
                found.push(Declaration {
                    inside: names(),
                    target,
                    test: inside_test || attributes.test,
                });
            }
            "mod" if token.kind == Kind::Word && after == "{" => {
                modules.push((next, depth, attributes.test));
            }
            "include" if next == "!" => {
                let literal = tokens.get(at + 3).filter(|token| token.kind == Kind::Literal);
                found.extend(literal.map(|literal| Declaration {
                    inside: Vec::new(),
                    target: Target::Path(literal.text.trim_matches('"')),
                    test: inside_test || attributes.test,
                }));
            }
            "{" => depth += 1,
            "}" => {
                depth = depth.saturating_sub(1);
                modules.retain(|(_, opened, _)| *opened < depth);
            }
            _ => {}
        }
        if matches!(token.text, ";" | "{" | "}") {
            attributes = Attributes::default();
        }
        at += 1;
    }
    found
}

/// The relevant attributes of an item.
#[derive(Default)]
struct Attributes<'a> {
    path: Option<&'a str>,
    test: bool,
}

impl<'a> Attributes<'a> {
    fn read(&mut self, tokens: &[Token<'a>]) {
        self.test |= is_test_attribute(tokens);
        if crate::rust_source::matches(tokens, &["#", "[", "path", "="]) {
            self.path = tokens.get(4).map(|literal| literal.text.trim_matches('"'));
        }
    }
}

fn parent_dir(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent_dir, _)| parent_dir)
}

/// Removes `a/../` and `./` from a path.
fn normalize(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_product_and_test_modules() {
        let tree = Tree::from_files(&[
            ("crates/kv/Cargo.toml", "[package]\nname = \"kontiki-kv\"\n"),
            (
                "crates/kv/src/lib.rs",
                "mod a; pub mod inline { mod b; } #[path = \"odd/c.rs\"] mod c;",
            ),
            ("crates/kv/src/a.rs", "mod deep; #[cfg(test)] mod tests;"),
            ("crates/kv/src/a/deep/mod.rs", "mod deeper;"),
            ("crates/kv/src/a/deep/deeper.rs", ""),
            ("crates/kv/src/a/tests.rs", "mod more;"),
            ("crates/kv/src/a/tests/more.rs", ""),
            ("crates/kv/src/inline/b.rs", ""),
            ("crates/kv/src/odd/c.rs", ""),
            ("crates/kv/src/dead.rs", ""),
            ("crates/kv/tests/it/main.rs", "mod one;"),
            ("crates/kv/tests/it/one.rs", ""),
            ("crates/kv/tests/it/two.rs", ""),
        ]);
        let reachable_files = reachable_files(&tree, "crates/kv");
        let files_with = |usage: Usage| {
            let files = reachable_files.iter().filter(|(_, found)| **found == usage);
            files
                .map(|(path, _)| path.strip_prefix("crates/kv/").unwrap_or(path))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            files_with(Usage::Product),
            [
                "src/a.rs",
                "src/a/deep/deeper.rs",
                "src/a/deep/mod.rs",
                "src/inline/b.rs",
                "src/lib.rs",
                "src/odd/c.rs"
            ]
        );
        assert_eq!(
            files_with(Usage::Tests),
            ["src/a/tests.rs", "src/a/tests/more.rs", "tests/it/main.rs", "tests/it/one.rs"]
        );
    }

    #[test]
    fn shared_module_counts_as_product() {
        let tree = Tree::from_files(&[
            ("crates/kv/Cargo.toml", "[package]\nname = \"kontiki-kv\"\n"),
            ("crates/kv/src/lib.rs", "#[cfg(test)] mod a; #[path = \"a.rs\"] mod again;"),
            ("crates/kv/src/a.rs", ""),
        ]);
        assert_eq!(reachable_files(&tree, "crates/kv")["crates/kv/src/a.rs"], Usage::Product);
    }
}
