//! Lint for import cycles between sibling modules, at every depth.
//!
//! A module counts as one unit with its submodules, so a path from `a::x` to `b::y` is an edge from
//! `a` to `b`. Paths between a module and its own ancestors or descendants are not edges. A
//! re-exported name is attributed to the module that defines it. Tests and generated code are
//! exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::rust_source::Import;
use crate::tree::Tree;

const HINT: &str = "move the shared concept to the parent module, or to a sibling that both import";

/// Modules that are exempt, along with their submodules.
const EXEMPT: [&str; 3] = ["tests", "testing", "generated"];

/// The longest chain of re-exports to follow.
const REEXPORTS_MAX: usize = 5;

/// A module's path below the crate root.
type ModulePath<'a> = Vec<&'a str>;

/// For each module, the siblings that it imports, each with one of the imported names.
type Graph<'a> = BTreeMap<ModulePath<'a>, BTreeMap<ModulePath<'a>, &'a str>>;

/// The paths that occur in one module's file.
#[derive(Default)]
struct Module<'a> {
    imports: Vec<Import<'a>>,
    /// Paths outside of `use` declarations that start with `crate` or `super`.
    inline_paths: Vec<Vec<&'a str>>,
}

/// The modules of one crate.
struct Crate<'a>(BTreeMap<ModulePath<'a>, Module<'a>>);

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in tree.packages() {
        let src = format!("{package}/src");
        let graph = Crate::read(tree, &src).sibling_graph();
        for cycle in strongly_connected_components(&graph) {
            findings.push(Finding::in_file(&src, describe(&graph, &cycle), HINT));
        }
    }
    findings
}

impl<'a> Crate<'a> {
    fn read(tree: &'a Tree, src: &str) -> Self {
        let mut modules: BTreeMap<ModulePath, Module> = BTreeMap::new();
        for (file, _) in tree.rust() {
            let Some(path) = module_path(file, src) else { continue };
            let Some(source) = tree.source(file) else { continue };
            let (imports, body) = source.without_tests().split_imports();
            let module = modules.entry(path).or_default();
            module.imports.extend(imports);
            module.inline_paths.extend(body.relative_paths());
        }
        Self(modules)
    }

    fn sibling_graph(&self) -> Graph<'a> {
        let mut graph = Graph::new();
        for (from, module) in &self.0 {
            let imported = module.imports.iter().map(|import| &import.path);
            for path in imported.chain(&module.inline_paths) {
                let Some(to) = self.resolve(from, path, REEXPORTS_MAX) else { continue };
                let shared = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
                if let (Some(from), Some(to)) = (from.get(..=shared), to.get(..=shared)) {
                    let name = path.last().copied().unwrap_or_default();
                    graph.entry(from.to_vec()).or_default().entry(to.to_vec()).or_insert(name);
                }
            }
        }
        graph
    }

    /// Returns the module that defines the target of `path`, which occurs in module `from`, or
    /// `None` if that is in another crate.
    fn resolve(
        &self,
        from: &[&'a str],
        path: &[&'a str],
        reexports_left: usize,
    ) -> Option<ModulePath<'a>> {
        let mut current = from.to_vec();
        for (position, &segment) in path.iter().enumerate() {
            match segment {
                "crate" => current.clear(),
                "super" => drop(current.pop()),
                "self" => {}
                _ if self.0.contains_key(&[&current[..], &[segment]].concat()) => {
                    current.push(segment);
                }
                _ if position == 0 => return None,
                "*" => break,
                // An item, which the current module either defines or imports.
                _ => {
                    let mut imports = self.0.get(&current).into_iter().flat_map(|m| &m.imports);
                    return match imports.find(|import| import.name == segment) {
                        Some(import) if reexports_left > 0 => {
                            self.resolve(&current, &import.path, reexports_left - 1)
                        }
                        _ => Some(current),
                    };
                }
            }
        }
        Some(current)
    }
}

/// Returns the module of a file below `src`, or `None` if the file is elsewhere or exempt.
fn module_path<'a>(file: &'a str, src: &str) -> Option<ModulePath<'a>> {
    let relative = file.strip_prefix(src)?.strip_prefix('/')?.strip_suffix(".rs")?;
    let relative = relative.strip_suffix("/mod").unwrap_or(relative);
    if matches!(relative, "lib" | "main") {
        return Some(Vec::new());
    }
    let path: ModulePath = relative.split('/').collect();
    let is_exempt = relative.ends_with("_tests") || path.iter().any(|name| EXEMPT.contains(name));
    (!is_exempt).then_some(path)
}

/// Returns the maximal sets of modules that all reach each other.
fn strongly_connected_components<'a>(graph: &Graph<'a>) -> BTreeSet<Vec<ModulePath<'a>>> {
    let reachable: BTreeMap<_, _> =
        graph.keys().map(|module| (module, reachable_from(graph, module))).collect();
    let components = reachable.iter().map(|(module, targets)| {
        let leads_back = |target: &&ModulePath<'a>| {
            reachable.get(*target).is_some_and(|targets| targets.contains(*module))
        };
        targets.iter().filter(leads_back).cloned().collect::<Vec<_>>()
    });
    components.filter(|component| !component.is_empty()).collect()
}

/// Returns the modules that `start` reaches over at least one edge.
fn reachable_from<'a>(graph: &Graph<'a>, start: &ModulePath<'a>) -> BTreeSet<ModulePath<'a>> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        let targets = graph.get(module).into_iter().flat_map(BTreeMap::keys);
        pending.extend(targets.filter(|target| reached.insert(target.to_vec())));
    }
    reached
}

/// Lists the edges within a component, such as `a → b (Name)`.
fn describe<'a>(graph: &Graph<'a>, component: &[ModulePath<'a>]) -> String {
    let mut edges = Vec::new();
    for from in component {
        for (to, name) in graph[from].iter().filter(|(to, _)| component.contains(to)) {
            edges.push(format!("{} → {} ({name})", from.join("::"), to.join("::")));
        }
    }
    format!("import cycle: {}", edges.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the cycles in a crate with these files below `src/`.
    fn check(files: &[(&str, &str)], expected: &[&str]) {
        let paths: Vec<_> = files.iter().map(|(path, _)| format!("crates/kv/src/{path}")).collect();
        let mut tree = vec![("crates/kv/Cargo.toml", "")];
        tree.extend(paths.iter().zip(files).map(|(path, (_, text))| (path.as_str(), *text)));
        let findings = inspect(&Tree::from_files(&tree));
        let cycles = findings.iter().map(|finding| finding.message.replace("import cycle: ", ""));
        assert_eq!(cycles.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn submodules_count_towards_their_parent() {
        check(
            &[
                ("a.rs", "use crate::b::B;"),
                ("b/mod.rs", "mod deep;"),
                ("b/deep.rs", "fn f() { crate::c::g() }"),
                ("c.rs", "use super::{a::A, b};"),
            ],
            &["a → b (B), b → c (g), c → a (A), c → b (b)"],
        );
    }

    #[test]
    fn reports_each_cycle_at_any_depth() {
        check(
            &[
                ("a.rs", "mod x; mod y;"),
                ("a/x.rs", "use super::y::Y;"),
                ("a/y/mod.rs", "mod p; mod q;"),
                ("a/y/p.rs", "use crate::a::x::X; use super::q::*;"),
                ("a/y/q.rs", "fn f() -> super::p::P {}"),
            ],
            &["a::x → a::y (Y), a::y → a::x (X)", "a::y::p → a::y::q (*), a::y::q → a::y::p (P)"],
        );
    }

    #[test]
    fn follows_reexports_and_aliases() {
        check(
            &[
                ("lib.rs", "pub use a::{A, Other}; pub use b::B as Renamed;"),
                ("a.rs", "use crate::Renamed;"),
                ("b/mod.rs", "use crate::A; pub use inner::B;"),
                ("b/inner.rs", "use super::A;"),
            ],
            &["a → b (Renamed), b → a (A)"],
        );
    }

    #[test]
    fn allows_parent_child_and_external_imports() {
        check(
            &[
                ("lib.rs", "use a::A; pub use other_crate::a::External;"),
                ("a.rs", "use crate::b::B; use inner::Inner;"),
                ("a/inner.rs", "use super::A; use crate::a::A;"),
                ("b.rs", "use crate::External; // crate::a::A\nconst S: &str = \"crate::a::A\";"),
            ],
            &[],
        );
    }

    #[test]
    fn exempts_tests_and_generated_code() {
        check(
            &[
                ("a.rs", "use crate::b::B;"),
                ("b.rs", "#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}"),
                ("b/tests/more.rs", "use crate::a::A;"),
                ("b/model_tests.rs", "use crate::a::A;"),
                ("b/generated.rs", "pub use crate::a::A;"),
            ],
            &[],
        );
    }

    #[test]
    fn code_after_test_module_declaration_counts() {
        check(
            &[("a.rs", "use crate::b::B;"), ("b.rs", "#[cfg(test)]\nmod tests;\nuse crate::a::A;")],
            &["a → b (B), b → a (A)"],
        );
    }
}
