//! Determinism lint for the sans-I/O cores: no I/O, clocks, threads, ambient randomness or hash map
//! iteration order.
//!
//! The simulator relies on this to produce the same trace from the same seed. Code under
//! `#[cfg(test)]` is exempt.

use super::Finding;
use super::architecture::CRATES;
use super::modules::{self, Usage};
use crate::rust_source::{Kind, Source};
use crate::tree::Tree;

const EFFECT_HINT: &str = "pass it in as an event or a seed, or return it as an output";
const ORDER_HINT: &str = "use a BTreeMap; or mark the line `// lookup only` if nothing iterates it";

/// Paths that give access to I/O or nondeterminism.
const BANNED_PATHS: [&str; 14] = [
    "std::fs",
    "std::net",
    "std::thread",
    "std::process",
    "std::env",
    "std::os",
    "std::time::Instant",
    "std::time::SystemTime",
    "std::hash::RandomState",
    "std::collections::hash_map::RandomState",
    "tokio",
    "rand",
    "getrandom",
    "fastrand",
];

/// Identifiers and keywords that are banned in any context.
const BANNED_WORDS: [&str; 5] = ["SystemTime", "thread_rng", "thread_local", "async", "await"];

/// Macros that print.
const PRINT_MACROS: [&str; 4] = ["println", "eprintln", "print", "eprint"];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let cores = CRATES.iter().filter(|info| info.is_deterministic);
    cores.flat_map(|info| inspect_core(tree, &format!("crates/{}", info.dir))).collect()
}

fn inspect_core(tree: &Tree, dir: &str) -> Vec<Finding> {
    let reachable_files = modules::reachable_files(tree, dir);
    let product = reachable_files.iter().filter(|(_, usage)| **usage == Usage::Product);
    product
        .filter_map(|(path, _)| Some((path, tree.source(path)?.without_tests())))
        .flat_map(|(path, source)| inspect_file(path, &source))
        .collect()
}

fn inspect_file(path: &str, source: &Source<'_>) -> Vec<Finding> {
    let mut found: Vec<(usize, String, &'static str)> = Vec::new();
    for (name, line) in source.paths() {
        if is_banned(&name) {
            found.push((line, format!("a core uses `{name}`"), EFFECT_HINT));
        }
    }
    for (at, token) in source.tokens.iter().enumerate() {
        if token.kind != Kind::Word {
            continue;
        }
        if BANNED_WORDS.contains(&token.text) {
            found.push((token.line, format!("a core uses `{}`", token.text), EFFECT_HINT));
        } else if PRINT_MACROS.contains(&token.text) && source.matches(at + 1, &["!"]) {
            found.push((token.line, format!("a core prints with `{}!`", token.text), EFFECT_HINT));
        } else if matches!(token.text, "HashMap" | "HashSet") && !is_lookup_only(source, token.line)
        {
            found.push((token.line, format!("a core uses a `{}`", token.text), ORDER_HINT));
        }
    }
    found.sort();
    found.dedup_by(|a, b| a.0 == b.0 && a.2 == b.2);
    found.into_iter().map(|(line, message, hint)| Finding::at(path, line, message, hint)).collect()
}

fn is_banned(name: &str) -> bool {
    let is_below =
        |banned: &&str| name.strip_prefix(*banned).is_some_and(|rest| rest.starts_with("::"));
    name.ends_with("Instant::now")
        || BANNED_PATHS.iter().any(is_below)
        || BANNED_PATHS.iter().any(|banned| name == *banned && banned.contains("::"))
}

/// Returns whether a `lookup only` comment on this line or the previous one exempts a hash map.
fn is_lookup_only(source: &Source<'_>, line: usize) -> bool {
    let is_exemption = |text: &str| text.contains("lookup only");
    source.comments.iter().any(|comment| {
        (comment.line == line || comment.line + 1 == line) && is_exemption(comment.text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[&str]) {
        let tree = Tree::from_files(&[
            ("crates/raft/Cargo.toml", "[package]\nname = \"kontiki-raft\"\n"),
            ("crates/raft/src/lib.rs", text),
        ]);
        let found = inspect(&tree);
        let found: Vec<&str> = found.iter().map(|finding| finding.message.as_str()).collect();
        assert_eq!(found, expected, "in {text}");
    }

    #[test]
    fn accepts_deterministic_core() {
        check("use std::collections::BTreeMap; use std::time::Duration; // tokio, std::fs", &[]);
        check("#[cfg(test)] mod tests { use std::fs; fn f() { println!(\"{}\", 1); } }", &[]);
        check("fn f(now: Instant) -> Instant { now } let rand = 3; x.rand();", &[]);
    }

    #[test]
    fn reports_io() {
        check("use std::fs;", &["a core uses `std::fs`"]);
        check("use std::{io, net::TcpStream};", &["a core uses `std::net::TcpStream`"]);
        check("fn f() { std::thread::yield_now(); }", &["a core uses `std::thread::yield_now`"]);
        check("fn f() { std::process::abort() }", &["a core uses `std::process::abort`"]);
        check("use tokio::sync::mpsc;", &["a core uses `tokio::sync::mpsc`"]);
        check("async fn f() {}", &["a core uses `async`"]);
        check("fn f() { println!(\"x\"); }", &["a core prints with `println!`"]);
    }

    #[test]
    fn reports_clocks_and_randomness() {
        check("fn f() { let now = Instant::now(); }", &["a core uses `Instant::now`"]);
        check("use std::time::Instant;", &["a core uses `std::time::Instant`"]);
        check("fn f(t: SystemTime) {}", &["a core uses `SystemTime`"]);
        check("fn f() { rand::random::<u8>(); }", &["a core uses `rand::random`"]);
        check("fn f() { getrandom::fill(&mut b); }", &["a core uses `getrandom::fill`"]);
    }

    #[test]
    fn hash_map_requires_exemption() {
        check("struct S { m: HashMap<u8, u8> }", &["a core uses a `HashMap`"]);
        check("struct S { m: HashMap<u8, u8>, // lookup only\n}", &[]);
        check("// lookup only: nobody iterates it\nlet m = HashSet::new();", &[]);
        check("// lookup only\n\nlet m = HashSet::new();", &["a core uses a `HashSet`"]);
    }

    #[test]
    fn exempts_test_files() {
        let tree = Tree::from_files(&[
            ("crates/raft/Cargo.toml", "[package]\nname = \"kontiki-raft\"\n"),
            ("crates/raft/src/lib.rs", "#[cfg(test)] mod tests;"),
            ("crates/raft/src/tests.rs", "use std::fs;"),
            ("crates/raft/examples/disk.rs", "use std::fs; fn main() {}"),
        ]);
        assert_eq!(inspect(&tree), []);
    }

    #[test]
    fn allows_io_in_drivers() {
        let tree = Tree::from_files(&[
            ("crates/storage/Cargo.toml", "[package]\nname = \"kontiki-storage\"\n"),
            ("crates/storage/src/lib.rs", "use std::fs;"),
        ]);
        assert_eq!(inspect(&tree), []);
    }
}
