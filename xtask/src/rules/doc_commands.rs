//! Lint for shell commands in the docs: each program must be available to readers, and each
//! subcommand must exist.
//!
//! The `docs` tests in `crates/kontiki` run the commands and compare their output.

use super::Finding;
use crate::tree::Tree;

const DOCUMENTS: [&str; 2] = ["README.md", "ARCHITECTURE.md"];

/// The info strings of fenced blocks that hold commands.
const LANGUAGES: [&str; 3] = ["sh", "bash", "console"];

/// Programs that readers have or are instructed to install.
const PROGRAMS: [&str; 12] = [
    "cargo",
    "git",
    "cd",
    "bash",
    "kontiki",
    "redis-cli",
    "redis-benchmark",
    "kill",
    "curl",
    "python3",
    "pip",
    "apt-get",
];

/// Subcommands of `kontiki`.
const KONTIKI: [&str; 16] = [
    "up", "node", "get", "set", "append", "del", "cluster", "config", "bench", "sim", "chaos",
    "backup", "restore", "export", "verify", "mr",
];

/// Subcommands of `kontiki cluster`.
const CLUSTER: [&str; 15] = [
    "safe-to-stop",
    "status",
    "transfer",
    "add-replica",
    "remove-replica",
    "slots",
    "query",
    "join",
    "leave",
    "move",
    "rebalance",
    "add-node",
    "drain",
    "remove-node",
    "enable-sharding",
];

/// Cargo subcommands used in the docs.
const CARGO: [&str; 6] = ["build", "run", "test", "install", "xtask", "add"];

const XTASK: [&str; 8] =
    ["check", "fix", "acceptance", "released", "dist", "tables", "deps", "help"];

const HINT: &str = "correct the command, or add it to xtask/src/rules/doc_commands.rs";

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let documents = DOCUMENTS.iter().filter_map(|path| Some((*path, tree.text(path)?)));
    let mut findings = Vec::new();
    for (path, text) in documents {
        for (line, command) in commands(text) {
            if let Err(message) = check_command_line(&command) {
                findings.push(Finding::at(path, line, message, HINT));
            }
        }
    }
    findings
}

/// Extracts the commands in fenced blocks, with line numbers: every line of an `sh` block, and the
/// prompt lines of a `console` block.
fn commands(text: &str) -> Vec<(usize, String)> {
    let mut found: Vec<(usize, String)> = Vec::new();
    let mut language: Option<&str> = None;
    let mut continued = false;
    for (number, line) in text.lines().enumerate() {
        if let Some(info) = line.trim_start().strip_prefix("```") {
            language = if language.is_some() { None } else { Some(info.trim()) };
            continue;
        }
        let command = match language {
            Some("console") => line.strip_prefix("$ "),
            Some(language) if LANGUAGES.contains(&language) => Some(line),
            _ => None,
        };
        let Some(command) = command.map(str::trim).filter(|line| !line.is_empty()) else {
            continue;
        };
        if command.starts_with('#') {
            continue;
        }
        match found.last_mut() {
            Some((_, before)) if continued => {
                before.pop();
                before.push_str(command);
            }
            _ => found.push((number + 1, command.to_string())),
        }
        continued = command.ends_with('\\');
    }
    found
}

/// Checks that every program and subcommand in a command line (`a | b && c`) is known.
fn check_command_line(line: &str) -> Result<(), String> {
    let line = line.split(" #").next().unwrap_or_default();
    for command in line.split("&&").flat_map(|part| part.split(['|', ';'])) {
        let words: Vec<&str> = command.split_whitespace().collect();
        let words: Vec<&str> = words.into_iter().skip_while(|word| is_assignment(word)).collect();
        let Some((program, rest)) = words.split_first() else { continue };
        let program = program.strip_prefix("./target/release/").unwrap_or(program);
        let program = program.strip_prefix("target/release/").unwrap_or(program);
        let program = program.strip_prefix("target/debug/").unwrap_or(program);
        if !PROGRAMS.contains(&program) {
            return Err(format!("an unknown program `{program}`"));
        }
        match program {
            "cargo" => check_cargo(rest)?,
            "kontiki" => check_kontiki(rest)?,
            _ => {}
        }
    }
    Ok(())
}

/// Returns whether `word` is a `NAME=value` assignment.
fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c == '_')
    })
}

fn check_cargo(rest: &[&str]) -> Result<(), String> {
    let command = expect_one_of(rest.first(), &CARGO, "cargo")?;
    match command {
        "xtask" => expect_one_of(rest.get(1), &XTASK, "cargo xtask").map(drop),
        "run" => match rest.iter().position(|word| *word == "--") {
            Some(at) if !rest.contains(&"--example") => check_kontiki(&rest[at + 1..]),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

fn check_kontiki(rest: &[&str]) -> Result<(), String> {
    if matches!(rest.first(), Some(&"--help" | &"--version")) {
        return Ok(());
    }
    match expect_one_of(rest.first(), &KONTIKI, "kontiki")? {
        "cluster" => expect_one_of(rest.get(1), &CLUSTER, "kontiki cluster").map(drop),
        _ => Ok(()),
    }
}

fn expect_one_of<'a>(
    word: Option<&&'a str>,
    known: &[&str],
    parent: &str,
) -> Result<&'a str, String> {
    match word {
        Some(word) if known.contains(word) => Ok(word),
        Some(word) => Err(format!("`{parent}` has no command `{word}`")),
        None => Err(format!("`{parent}` without a command")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(block: &str, expected: &[&str]) {
        let found = inspect(&Tree::from_files(&[("README.md", block)]));
        let found: Vec<&str> = found.iter().map(|finding| finding.message.as_str()).collect();
        assert_eq!(found, expected, "in {block}");
    }

    #[test]
    fn accepts_known_commands() {
        check(
            "```console\n$ cargo run --release -- up --nodes 3\nready\n$ redis-cli -p 7001 GET k\n```",
            &[],
        );
        check(
            "```sh\ncd kontiki && cargo xtask check   # the gate\nCI=true bash .ci/run\n```",
            &[],
        );
        check("```text\nwhatever this is\n```\nand `prose`", &[]);
        check("```sh\nkontiki cluster status \\\n  --json\n```", &[]);
    }

    #[test]
    fn reports_unknown_commands() {
        check("```sh\nmake install\n```", &["an unknown program `make`"]);
        check("```sh\ncargo xtask polish\n```", &["`cargo xtask` has no command `polish`"]);
        check(
            "```console\n$ cargo run --release -- start\n```",
            &["`kontiki` has no command `start`"],
        );
        check("```sh\nkontiki cluster nap\n```", &["`kontiki cluster` has no command `nap`"]);
        check("```sh\nls | kontiki\n```", &["an unknown program `ls`"]);
    }

    #[test]
    fn xtask_command_list_is_current() {
        assert_eq!(XTASK, crate::COMMANDS);
    }
}
