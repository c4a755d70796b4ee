//! Lint for import cycles between a crate's modules, like those forbidden between crates.
//!
//! Each top-level module counts as one unit with its submodules. Tests are exempt.

use super::Finding;
use super::architecture::HOUSE;
use super::modules::{self, Use};
use crate::rust_source::Source;
use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet};

const HINT: &str = "a third concept is hiding: give it a module that both import";

/// The modules that each module imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    HOUSE.iter().filter_map(|place| inspect_crate(tree, place.folder)).collect()
}

fn inspect_crate(tree: &Tree, folder: &str) -> Option<Finding> {
    let ring = ring(&imports(tree, &format!("crates/{folder}")))?;
    let what = format!("modules import each other: {}", ring.join(" → "));
    Some(Finding::in_file(&format!("crates/{folder}/src"), what, HINT))
}

fn imports(tree: &Tree, folder: &str) -> Imports {
    let reached = modules::reached(tree, folder);
    let product = reached.iter().filter(|(_, use_)| **use_ == Use::Product);
    let files: Vec<(Vec<&str>, Source<'_>)> = product
        .filter_map(|(path, _)| {
            let inside = path.strip_prefix(folder)?.strip_prefix("/src/")?.strip_suffix(".rs")?;
            let module = inside.strip_suffix("/mod").unwrap_or(inside).split('/').collect();
            Some((module, tree.source(path)?.without_tests()))
        })
        .collect();
    let is_root = |module: &[&str]| matches!(module, ["lib" | "main"]);
    let names: BTreeSet<&str> =
        files.iter().filter(|(module, _)| !is_root(module)).map(|(module, _)| module[0]).collect();

    // Attribute the crate root's re-exports to their defining modules.
    let mut handed_on = BTreeMap::new();
    for (_, source) in files.iter().filter(|(module, _)| is_root(module)) {
        for (path, _) in source.paths() {
            let parts: Vec<&str> = path.split("::").filter(|part| *part != "crate").collect();
            if let [module, .., name] = parts[..]
                && names.contains(module)
            {
                handed_on.insert(name.to_string(), module.to_string());
            }
        }
    }

    let mut imports = Imports::new();
    for (module, source) in files.iter().filter(|(module, _)| !is_root(module)) {
        let own = imports.entry(module[0].to_string()).or_default();
        for (path, _) in source.paths() {
            let Some(name) = below_root(&path, module.len()) else { continue };
            let target = match names.get(name) {
                Some(target) => target.to_string(),
                None => handed_on.get(name).cloned().unwrap_or_default(),
            };
            if !target.is_empty() && target != module[0] {
                own.insert(target);
            }
        }
    }
    imports
}

/// Returns the first segment below the crate root, if `path` starts there. `depth` is the nesting
/// depth of the importing module.
fn below_root(path: &str, depth: usize) -> Option<&str> {
    let mut parts = path.split("::").peekable();
    if parts.peek() == Some(&"crate") {
        return parts.nth(1);
    }
    let ups = path.split("::").take_while(|part| *part == "super").count();
    (ups == depth).then(|| parts.nth(ups)).flatten()
}

/// Returns the shortest import cycle, if any.
fn ring(imports: &Imports) -> Option<Vec<String>> {
    let rings = imports.keys().filter_map(|start| {
        let mut ways = vec![vec![start.clone()]];
        let mut seen = BTreeSet::new();
        while !ways.is_empty() {
            let mut longer = Vec::new();
            for way in &ways {
                for next in way.last().and_then(|last| imports.get(last)).into_iter().flatten() {
                    let way: Vec<String> = way.iter().chain([next]).cloned().collect();
                    if next == start {
                        return Some(way);
                    }
                    if seen.insert(next) {
                        longer.push(way);
                    }
                }
            }
            ways = longer;
        }
        None
    });
    rings.min_by_key(Vec::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)], expect: &[&str]) {
        let files: Vec<(String, &str)> =
            files.iter().map(|(path, text)| (format!("crates/kv/{path}"), *text)).collect();
        let files: Vec<(&str, &str)> =
            files.iter().map(|(path, text)| (path.as_str(), *text)).collect();
        let found = inspect_crate(&Tree::of(&files), "kv");
        let found: Vec<&str> = found.iter().map(|finding| finding.what.as_str()).collect();
        assert_eq!(found, expect);
    }

    const MANIFEST: (&str, &str) = ("Cargo.toml", "[package]\nname = \"kontiki-kv\"\n");

    #[test]
    fn a_ring_is_found() {
        check(
            &[
                MANIFEST,
                ("src/lib.rs", "mod a; mod b; mod c;"),
                ("src/a.rs", "use crate::b::B;"),
                ("src/b/mod.rs", "mod deep;"),
                ("src/b/deep.rs", "fn f() { crate::c::g() }"),
                ("src/c.rs", "use super::{a::A, b};"),
            ],
            &["modules import each other: b → c → b"],
        );
    }

    #[test]
    fn a_ring_through_names_that_the_root_hands_on_is_found() {
        check(
            &[
                MANIFEST,
                ("src/lib.rs", "mod a; mod b; pub use a::{A, Other}; pub use b::B;"),
                ("src/a.rs", "use crate::B;"),
                ("src/b.rs", "use crate::A;"),
            ],
            &["modules import each other: a → b → a"],
        );
    }

    #[test]
    fn a_tree_and_the_imports_of_tests_pass() {
        check(
            &[
                MANIFEST,
                ("src/lib.rs", "mod a; mod b; use crate::a::A;"),
                ("src/a.rs", "use crate::b::B; mod inside;"),
                ("src/a/inside.rs", "use super::A; use crate::a::A;"),
                ("src/b.rs", "#[cfg(test)] mod tests { use crate::a::A; }"),
            ],
            &[],
        );
    }
}
