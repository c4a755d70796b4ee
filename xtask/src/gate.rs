//! The CI gate. `cargo xtask check` runs every check that a change must pass, and `cargo xtask fix`
//! applies the automatic fixes.

use anyhow::{Result, bail};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::tree::Tree;
use crate::{python, rules, tables};
use kontiki_testkit::program::{Program, is_installed};
use kontiki_testkit::skip::report_skip;

/// One check of the gate.
struct Step {
    name: &'static str,
    run: fn(&Path) -> Result<bool>,
    /// The hint printed on failure.
    hint: &'static str,
}

/// Timeout for building the docs of a clean clone on a busy machine.
const DOCS_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// All steps, fastest first.
const STEPS: [Step; 10] = [
    Step { name: "format", run: format, hint: "cargo xtask fix" },
    Step { name: "rules", run: check_rules, hint: "each finding has its hint above" },
    Step { name: "tables", run: |root| tables::run(root, true), hint: "cargo xtask tables" },
    Step { name: "dependencies", run: dependencies, hint: "deny.toml lists what is allowed" },
    Step { name: "unused", run: unused_dependencies, hint: "remove them from the manifest" },
    Step { name: "python", run: python::check, hint: "fix what ruff and mypy report above" },
    Step {
        name: "lints",
        run: lints,
        hint: "cargo xtask fix, then fix the remaining warnings by hand",
    },
    Step { name: "docs", run: docs, hint: "fix the doc comments reported above" },
    Step { name: "package", run: package, hint: "make both crates complete for publication" },
    Step { name: "tests", run: tests, hint: "cargo test -p CRATE TEST runs a single test" },
];

/// Runs all selected steps of `cargo xtask check`, then reports those that failed.
pub fn check(root: &Path, arguments: &[String]) -> Result<bool> {
    let selected = select_steps(arguments)?;
    let mut failed = Vec::new();
    for step in selected {
        println!("check: {}", step.name);
        let started = Instant::now();
        if !(step.run)(root)? {
            println!("check: {} FAILED\n  hint: {}", step.name, step.hint);
            failed.push(step.name);
        }
        println!("check: {} took {:.1} s", step.name, started.elapsed().as_secs_f32());
    }
    match failed.as_slice() {
        [] => println!("check: all steps passed"),
        names => println!("check: failed: {}", names.join(", ")),
    }
    Ok(failed.is_empty())
}

/// Runs `cargo xtask fix`, which applies all automatic fixes.
pub fn fix(root: &Path) -> Result<bool> {
    let generated = cargo(root).args(["run", "--quiet", "-p", "kontiki-protos"]).succeeds()?;
    let clippy =
        ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    let fixed = cargo(root).args(clippy).succeeds()?;
    let formatted = cargo(root).args(["fmt", "--all"]).succeeds()?;
    let rendered = tables::run(root, false)?;
    Ok(generated && fixed && formatted && rendered)
}

fn select_steps(arguments: &[String]) -> Result<Vec<&'static Step>> {
    let mut selected: Vec<&Step> = STEPS.iter().collect();
    let mut rest = arguments.iter();
    while let Some(flag) = rest.next() {
        let names: Vec<&str> = rest.next().into_iter().flat_map(|list| list.split(',')).collect();
        if let Some(unknown) =
            names.iter().find(|name| STEPS.iter().all(|step| step.name != **name))
        {
            let known: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
            bail!("the gate has no step `{unknown}`\nhint: its steps are {}", known.join(", "));
        }
        match flag.as_str() {
            "--only" if !names.is_empty() => selected.retain(|step| names.contains(&step.name)),
            "--skip" if !names.is_empty() => selected.retain(|step| !names.contains(&step.name)),
            _ => bail!("unknown argument `{flag}`\nhint: --only STEP[,STEP] or --skip STEP[,STEP]"),
        }
    }
    Ok(selected)
}

fn cargo(root: &Path) -> Program {
    Program::new("cargo").current_dir(root)
}

fn format(root: &Path) -> Result<bool> {
    Ok(cargo(root).args(["fmt", "--all", "--check"]).succeeds()?)
}

fn lints(root: &Path) -> Result<bool> {
    let clippy = ["clippy", "--workspace", "--all-targets", "--locked", "--quiet", "--"];
    Ok(cargo(root).args(clippy).args(["-D", "warnings"]).succeeds()?)
}

/// Builds the public docs. Private items are omitted, since their docs are for readers of the
/// source.
///
/// Clippy sees the code with test features such as `plants`. This step compiles it with the shipped
/// features, so compiler warnings also fail it.
fn docs(root: &Path) -> Result<bool> {
    let doc = ["doc", "--workspace", "--no-deps", "--locked", "--quiet"];
    let output =
        cargo(root).args(doc).env("RUSTDOCFLAGS", "-D warnings").run_with_timeout(DOCS_TIMEOUT)?;
    print!("{}{}", output.stdout, output.stderr);
    Ok(output.success && !output.stderr.lines().any(|line| line.starts_with("warning")))
}

fn tests(root: &Path) -> Result<bool> {
    Ok(cargo(root).args(["test", "--workspace", "--locked", "--quiet"]).succeeds()?)
}

/// Checks that the two embeddable crates build without the rest of the tree.
fn package(root: &Path) -> Result<bool> {
    evict_cached_crates()?;
    let crates = ["package", "-p", "kontiki-types", "-p", "kontiki-raft"];
    Ok(cargo(root).args(crates).args(["--locked", "--allow-dirty", "--quiet"]).succeeds()?)
}

/// Evicts our packaged crates from Cargo's cache. It is keyed by version, so it would serve stale
/// sources.
fn evict_cached_crates() -> Result<()> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| {
        let home = std::env::var_os("HOME")?;
        Some(Path::new(&home).join(".cargo"))
    });
    let Some(home) = home else { return Ok(()) };
    for cache in ["registry/src", "registry/cache"] {
        for registry in list_dir(&home.join(cache)) {
            for unpacked in list_dir(&registry) {
                let name = unpacked.file_name().unwrap_or_default().to_string_lossy();
                if !name.starts_with("kontiki-") {
                    continue;
                }
                if unpacked.is_dir() {
                    std::fs::remove_dir_all(&unpacked)?;
                } else {
                    std::fs::remove_file(&unpacked)?;
                }
            }
        }
    }
    Ok(())
}

/// Lists a directory. Returns an empty list if it does not exist.
fn list_dir(dir: &Path) -> Vec<PathBuf> {
    let read = std::fs::read_dir(dir).into_iter().flatten();
    read.flatten().map(|entry| entry.path()).collect()
}

/// Checks the licences and sources of all dependencies. Advisories need a database from the network,
/// so the nightly workflow checks those.
pub fn dependencies(root: &Path) -> Result<bool> {
    if !is_installed("cargo-deny") {
        report_skip("the licence check needs `cargo install --locked cargo-deny`");
        return Ok(true);
    }
    Ok(cargo(root).args(["deny", "--locked", "check", "licenses", "sources"]).succeeds()?)
}

/// Checks that each package uses its dependencies. `--with-metadata` includes those of tests.
fn unused_dependencies(root: &Path) -> Result<bool> {
    if !is_installed("cargo-machete") {
        report_skip(
            "the check for unused dependencies needs `cargo install --locked cargo-machete`",
        );
        return Ok(true);
    }
    Ok(Program::new("cargo-machete").args(["--with-metadata"]).current_dir(root).succeeds()?)
}

/// Runs the project's lints, and checks the Markdown links to local files and headings.
fn check_rules(root: &Path) -> Result<bool> {
    let tree = Tree::read(root)?;
    let findings = rules::inspect(&tree);
    for finding in &findings {
        println!("{finding}");
    }
    let links_resolve = Program::new(python::install(root)?.join("lychee"))
        .args(["--offline", "--include-fragments", "--no-progress", "--"])
        .args(tree.iter().map(|(path, _)| path).filter(|path| path.ends_with(".md")))
        .current_dir(root)
        .succeeds()?;
    Ok(findings.is_empty() && links_resolve)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(arguments: &[&str]) -> Vec<&'static str> {
        let arguments: Vec<String> = arguments.iter().map(|word| word.to_string()).collect();
        select_steps(&arguments).expect("known steps").into_iter().map(|step| step.name).collect()
    }

    #[test]
    fn selects_steps() {
        assert_eq!(names(&[]).len(), STEPS.len());
        assert_eq!(names(&["--only", "rules,format"]), ["format", "rules"]);
        assert!(!names(&["--skip", "tests"]).contains(&"tests"));
    }

    #[test]
    fn rejects_unknown_steps() {
        for arguments in [["--only", "polish"], ["--also", "format"]] {
            assert!(select_steps(&arguments.map(String::from)).is_err());
        }
    }
}
