//! Layering lint: a crate may depend only on crates in lower layers.
//!
//! The rule covers normal and build dependencies. Dev-dependencies may point to any layer, but must
//! not form a cycle: the crate would be linked into its own tests twice, with two copies of each
//! type.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::Finding;
use super::architecture::{
    BINARY, Layer, PURE_DEPENDENCIES, find_by_dir, find_by_package, package_name,
};
use crate::tree::Tree;

const LAYERS_HINT: &str =
    "the layers are in ARCHITECTURE.md; move the code to the layer it belongs to";

/// Crate names that are too vague to allow.
const VAGUE_NAMES: [&str; 6] = ["util", "utils", "common", "helpers", "manager", "misc"];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut edges = BTreeMap::new();
    let workspace = tree.text("Cargo.toml").and_then(|text| text.parse().ok()).unwrap_or_default();
    for dir in tree.packages() {
        let path = format!("{dir}/Cargo.toml");
        let text = tree.text(&path).unwrap_or_default();
        match text.parse::<Table>() {
            Ok(manifest) => {
                let package = Package::read(path, &manifest, &workspace);
                findings.extend(package.inspect(dir));
                edges.insert(package.name, package.all);
            }
            Err(error) => findings.push(Finding::in_file(&path, error.to_string(), "fix the TOML")),
        }
    }
    findings.extend(find_cycle(&edges));
    findings
}

struct Package {
    path: String,
    name: String,
    /// Package names of normal and build dependencies.
    non_dev: BTreeSet<String>,
    /// Package names of all dependencies, including dev-dependencies.
    all: BTreeSet<String>,
    workspace_lints: bool,
}

impl Package {
    fn read(path: String, manifest: &Table, workspace: &Table) -> Package {
        let mut non_dev = BTreeSet::new();
        let mut all = BTreeSet::new();
        for (kind, table) in dependency_tables(manifest) {
            for (key, value) in table {
                let name = resolve_package_name(key, value, workspace);
                if kind != "dev-dependencies" {
                    non_dev.insert(name.clone());
                }
                all.insert(name);
            }
        }
        let package = manifest.get("package").and_then(Value::as_table);
        let name = package.and_then(|package| package.get("name")).and_then(Value::as_str);
        let lints = manifest.get("lints").and_then(|lints| lints.get("workspace"));
        let workspace_lints = lints.and_then(Value::as_bool) == Some(true);
        Package { path, name: name.unwrap_or_default().to_string(), non_dev, all, workspace_lints }
    }

    fn inspect(&self, dir: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut report =
            |message: String, hint| findings.push(Finding::in_file(&self.path, message, hint));
        if !self.workspace_lints {
            report("workspace lints are not enabled".into(), "add [lints] workspace = true");
        }
        let Some(dir_name) = dir.strip_prefix("crates/") else {
            return findings;
        };
        if VAGUE_NAMES.contains(&dir_name) {
            report(format!("`{dir_name}` is too vague a name"), "name the crate after its concept");
        }
        let Some(own) = find_by_dir(dir_name) else {
            report(
                format!("`{dir_name}` is in no layer"),
                "give it one in xtask/src/rules/architecture.rs",
            );
            return findings;
        };
        if self.name != package_name(dir_name) {
            let hint = "name the directory after the package, without `kontiki-`";
            report(format!("package `{}` in directory `{dir_name}`", self.name), hint);
        }
        for dependency in &self.non_dev {
            match find_by_package(dependency) {
                Some(other) if !may_depend(dir_name, own.layer, other.layer) => {
                    let message = format!(
                        "{dir_name} ({}) depends on {} ({})",
                        describe(own.layer),
                        other.dir,
                        describe(other.layer)
                    );
                    report(message, LAYERS_HINT);
                }
                Some(other) if own.pure && !other.pure => report(
                    format!("the core {dir_name} depends on {}, which does I/O", other.dir),
                    "pass the result in as an event, or return the request as an output",
                ),
                None if own.pure && !PURE_DEPENDENCIES.contains(&dependency.as_str()) => report(
                    format!("the core {dir_name} depends on {dependency}"),
                    "cores do no I/O; if this crate does none either, list it in xtask/src/rules/architecture.rs",
                ),
                _ => {}
            }
        }
        findings
    }
}

fn may_depend(dir: &str, own: Layer, other: Layer) -> bool {
    match (own, other) {
        (Layer::Tool, _) => true,
        (_, Layer::Tool) => dir == BINARY,
        (Layer::Number(own), Layer::Number(other)) => other < own,
    }
}

fn describe(layer: Layer) -> String {
    match layer {
        Layer::Number(number) => format!("layer {number}"),
        Layer::Tool => "a tool".to_string(),
    }
}

/// Returns a manifest's dependency tables with their kinds, including target-specific tables.
fn dependency_tables(manifest: &Table) -> Vec<(&'static str, &Table)> {
    const KINDS: [&str; 3] = ["dependencies", "build-dependencies", "dev-dependencies"];
    let targets = manifest.get("target").and_then(Value::as_table);
    let targets = targets.into_iter().flat_map(Table::values).filter_map(Value::as_table);
    let mut tables = Vec::new();
    for table in std::iter::once(manifest).chain(targets) {
        for kind in KINDS {
            tables.extend(table.get(kind).and_then(Value::as_table).map(|found| (kind, found)));
        }
    }
    tables
}

/// Resolves a dependency key to its package name.
fn resolve_package_name(key: &str, value: &Value, workspace: &Table) -> String {
    let inherited =
        workspace.get("workspace").and_then(|table| table.get("dependencies")?.get(key));
    let package =
        [Some(value), inherited].into_iter().flatten().find_map(|value| value.get("package"));
    package.and_then(Value::as_str).unwrap_or(key).to_string()
}

/// Returns the first dependency cycle, if any.
fn find_cycle(edges: &BTreeMap<String, BTreeSet<String>>) -> Option<Finding> {
    let mut visited = BTreeSet::new();
    edges.keys().find_map(|start| {
        let mut path = Vec::new();
        let found = walk(start, edges, &mut path, &mut visited)?;
        let message =
            format!("dependency cycle (including dev-dependencies): {}", found.join(" → "));
        Some(Finding::in_file(
            "Cargo.toml",
            message,
            "move the test to a crate above those that it needs",
        ))
    })
}

fn walk<'a>(
    name: &'a str,
    edges: &'a BTreeMap<String, BTreeSet<String>>,
    path: &mut Vec<&'a str>,
    visited: &mut BTreeSet<&'a str>,
) -> Option<Vec<String>> {
    if let Some(from) = path.iter().position(|earlier| *earlier == name) {
        return Some(path[from..].iter().chain([&name]).map(|name| name.to_string()).collect());
    }
    if !visited.insert(name) {
        return None;
    }
    path.push(name);
    let next = edges.get(name).into_iter().flatten();
    let found = next.into_iter().find_map(|next| walk(next, edges, path, visited));
    path.pop();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(name: &str, rest: &str) -> String {
        format!("[package]\nname = \"{name}\"\n[lints]\nworkspace = true\n{rest}")
    }

    fn check(manifests: &[(&str, &str, &str)], expected: &[&str]) {
        let files: Vec<(String, String)> = manifests
            .iter()
            .map(|(dir, name, rest)| (format!("{dir}/Cargo.toml"), manifest(name, rest)))
            .collect();
        let files: Vec<(&str, &str)> =
            files.iter().map(|(path, text)| (path.as_str(), text.as_str())).collect();
        let found = inspect(&Tree::from_files(&files));
        let found: Vec<&str> = found.iter().map(|finding| finding.message.as_str()).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn allows_lower_layer() {
        check(
            &[
                ("crates/types", "kontiki-types", ""),
                (
                    "crates/raft",
                    "kontiki-raft",
                    "[dependencies]\nkontiki-types = { workspace = true }",
                ),
                ("crates/kontiki", "kontiki", "[dependencies]\nkontiki-sim = { workspace = true }"),
                (
                    "crates/sim",
                    "kontiki-sim",
                    "[dependencies]\nkontiki-raft = { workspace = true }",
                ),
            ],
            &[],
        );
    }

    #[test]
    fn rejects_higher_layer() {
        check(
            &[(
                "crates/raft",
                "kontiki-raft",
                "[dependencies]\nkontiki-storage = { path = \"../storage\" }",
            )],
            &["raft (layer 1) depends on storage (layer 3)"],
        );
    }

    #[test]
    fn rejects_same_layer_in_build_and_target_dependencies() {
        check(
            &[(
                "crates/net",
                "kontiki-net",
                "[build-dependencies]\nkontiki-wal = \"0.1\"\n\
                 [target.'cfg(unix)'.dependencies]\nkontiki-commands = \"0.1\"",
            )],
            &[
                "net (layer 2) depends on commands (layer 2)",
                "net (layer 2) depends on wal (layer 2)",
            ],
        );
    }

    #[test]
    fn resolves_renamed_dependency() {
        check(
            &[("crates/kv", "kontiki-kv", "[dependencies]\nn = { package = \"kontiki-node\" }")],
            &["kv (layer 3) depends on node (layer 7)"],
        );
    }

    #[test]
    fn rejects_dependency_on_tool() {
        check(
            &[(
                "crates/node",
                "kontiki-node",
                "[dependencies]\nkontiki-sim = { workspace = true }",
            )],
            &["node (layer 7) depends on sim (a tool)"],
        );
    }

    #[test]
    fn allows_any_dev_dependency() {
        check(
            &[
                (
                    "crates/raft",
                    "kontiki-raft",
                    "[dev-dependencies]\nkontiki-node = { workspace = true }",
                ),
                ("crates/node", "kontiki-node", ""),
            ],
            &[],
        );
    }

    #[test]
    fn rejects_cycle_through_dev_dependencies() {
        check(
            &[
                (
                    "crates/raft",
                    "kontiki-raft",
                    "[dev-dependencies]\nkontiki-sim = { workspace = true }",
                ),
                (
                    "crates/sim",
                    "kontiki-sim",
                    "[dependencies]\nkontiki-raft = { workspace = true }",
                ),
            ],
            &[
                "dependency cycle (including dev-dependencies): kontiki-raft → kontiki-sim → kontiki-raft",
            ],
        );
    }

    #[test]
    fn rejects_io_dependency_of_core() {
        check(
            &[("crates/kv", "kontiki-kv", "[dependencies]\nbytes = \"1\"\ntokio = \"1\"")],
            &["the core kv depends on tokio"],
        );
    }

    #[test]
    fn rejects_lower_io_crate_in_core() {
        check(
            &[("crates/kv", "kontiki-kv", "[dependencies]\nkontiki-platform = \"0.1\"")],
            &["the core kv depends on platform, which does I/O"],
        );
    }

    #[test]
    fn rejects_unknown_crate_and_wrong_name() {
        check(
            &[("crates/common", "kontiki-common", ""), ("crates/raft", "raft", "")],
            &[
                "`common` is too vague a name",
                "`common` is in no layer",
                "package `raft` in directory `raft`",
            ],
        );
    }

    #[test]
    fn requires_workspace_lints() {
        let tree =
            Tree::from_files(&[("crates/raft/Cargo.toml", "[package]\nname = \"kontiki-raft\"\n")]);
        assert_eq!(inspect(&tree).len(), 1);
    }
}
