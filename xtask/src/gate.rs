//! The CI gate. `cargo xtask check` runs every check that a change must pass, and `cargo xtask fix`
//! applies the automatic fixes.

use anyhow::{Result, bail};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::program::Program;
use crate::tree::Tree;
use crate::{dependencies, rules, tables};

/// One check of the gate.
struct Step {
    name: &'static str,
    run: fn(&Path) -> Result<bool>,
    /// The hint printed on failure.
    mend: &'static str,
}

/// Timeout for building the docs of a clean clone on a busy machine.
const DOCS_MAX: Duration = Duration::from_secs(30 * 60);

/// All steps, fastest first.
const STEPS: [Step; 8] = [
    Step { name: "format", run: format, mend: "cargo xtask fix" },
    Step { name: "rules", run: keeps_house_rules, mend: "each finding has its hint above" },
    Step { name: "tables", run: |root| tables::run(root, true), mend: "cargo xtask tables" },
    Step {
        name: "dependencies",
        run: |root| dependencies::run(root, true),
        mend: "cargo xtask deps",
    },
    Step { name: "lints", run: lints, mend: "cargo xtask fix, and by hand what is left" },
    Step { name: "docs", run: docs, mend: "mend the doc comments that rustdoc names above" },
    Step { name: "package", run: package, mend: "make both crates complete for publication" },
    Step { name: "tests", run: tests, mend: "cargo test -p CRATE TEST shows one of them alone" },
];

/// Runs all selected steps of `cargo xtask check`, then reports those that failed.
pub fn check(root: &Path, arguments: &[String]) -> Result<bool> {
    let chosen = choose(arguments)?;
    let mut failed = Vec::new();
    for step in chosen {
        println!("check: {}", step.name);
        let started = Instant::now();
        if !(step.run)(root)? {
            println!("check: {} FAILED\n  hint: {}", step.name, step.mend);
            failed.push(step.name);
        }
        println!("check: {} took {:.1} s", step.name, started.elapsed().as_secs_f32());
    }
    match failed.as_slice() {
        [] => println!("check: all is well"),
        names => println!("check: failed: {}", names.join(", ")),
    }
    Ok(failed.is_empty())
}

/// Runs `cargo xtask fix`, which applies all automatic fixes.
pub fn fix(root: &Path) -> Result<bool> {
    let generated = cargo(root).args(["run", "--quiet", "-p", "kontiki-protos"]).passes()?;
    let clippy =
        ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    let mended = cargo(root).args(clippy).passes()?;
    let formatted = cargo(root).args(["fmt", "--all"]).passes()?;
    let listed = dependencies::run(root, false)?;
    let rendered = tables::run(root, false)?;
    Ok(generated && mended && formatted && listed && rendered)
}

fn choose(arguments: &[String]) -> Result<Vec<&'static Step>> {
    let mut chosen: Vec<&Step> = STEPS.iter().collect();
    let mut rest = arguments.iter();
    while let Some(flag) = rest.next() {
        let names: Vec<&str> = rest
            .next()
            .into_iter()
            .flat_map(|list| list.split(','))
            // `house` is the former name of the `rules` step.
            .map(|name| if name == "house" { "rules" } else { name })
            .collect();
        if let Some(unknown) =
            names.iter().find(|name| STEPS.iter().all(|step| step.name != **name))
        {
            let known: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
            bail!("the gate has no step `{unknown}`\nhint: its steps are {}", known.join(", "));
        }
        match flag.as_str() {
            "--only" if !names.is_empty() => chosen.retain(|step| names.contains(&step.name)),
            "--skip" if !names.is_empty() => chosen.retain(|step| !names.contains(&step.name)),
            _ => bail!("unknown argument `{flag}`\nhint: --only STEP[,STEP] or --skip STEP[,STEP]"),
        }
    }
    Ok(chosen)
}

fn cargo(root: &Path) -> Program {
    Program::new("cargo").in_directory(root)
}

fn format(root: &Path) -> Result<bool> {
    cargo(root).args(["fmt", "--all", "--check"]).passes()
}

fn lints(root: &Path) -> Result<bool> {
    let clippy = ["clippy", "--workspace", "--all-targets", "--locked", "--quiet", "--"];
    cargo(root).args(clippy).args(["-D", "warnings"]).passes()
}

/// Builds the public docs. Private items are omitted, since their docs are for readers of the
/// source.
///
/// Clippy sees the code with test features such as `plants`. This step compiles it with the shipped
/// features, so compiler warnings also fail it.
fn docs(root: &Path) -> Result<bool> {
    let doc = ["doc", "--workspace", "--no-deps", "--locked", "--quiet"];
    let said = cargo(root).args(doc).env("RUSTDOCFLAGS", "-D warnings").finish_within(DOCS_MAX)?;
    print!("{}{}", said.stdout, said.stderr);
    Ok(said.success && !said.stderr.lines().any(|line| line.starts_with("warning")))
}

fn tests(root: &Path) -> Result<bool> {
    cargo(root).args(["test", "--workspace", "--locked", "--quiet"]).passes()
}

/// Checks that the two embeddable crates build without the rest of the tree.
fn package(root: &Path) -> Result<bool> {
    forget_unpacked_crates()?;
    let crates = ["package", "-p", "kontiki-types", "-p", "kontiki-raft"];
    cargo(root).args(crates).args(["--locked", "--allow-dirty", "--quiet"]).passes()
}

/// Evicts our packaged crates from Cargo's cache. It is keyed by version, so it would serve stale
/// sources.
fn forget_unpacked_crates() -> Result<()> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| {
        let home = std::env::var_os("HOME")?;
        Some(Path::new(&home).join(".cargo"))
    });
    let Some(home) = home else { return Ok(()) };
    for kept in ["registry/src", "registry/cache"] {
        for registry in entries(&home.join(kept)) {
            for unpacked in entries(&registry) {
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
fn entries(folder: &Path) -> Vec<PathBuf> {
    let read = std::fs::read_dir(folder).into_iter().flatten();
    read.flatten().map(|entry| entry.path()).collect()
}

fn keeps_house_rules(root: &Path) -> Result<bool> {
    let findings = rules::inspect(&Tree::read(root)?);
    for finding in &findings {
        println!("{finding}");
    }
    Ok(findings.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(arguments: &[&str]) -> Vec<&'static str> {
        let arguments: Vec<String> = arguments.iter().map(|word| word.to_string()).collect();
        choose(&arguments).expect("known steps").into_iter().map(|step| step.name).collect()
    }

    #[test]
    fn steps_are_chosen() {
        assert_eq!(names(&[]).len(), STEPS.len());
        assert_eq!(names(&["--only", "rules,format"]), ["format", "rules"]);
        assert_eq!(names(&["--only", "house"]), ["rules"]);
        assert!(!names(&["--skip", "tests"]).contains(&"tests"));
    }

    #[test]
    fn unknown_steps_are_refused() {
        for arguments in [["--only", "polish"], ["--also", "format"]] {
            assert!(choose(&arguments.map(String::from)).is_err());
        }
    }
}
