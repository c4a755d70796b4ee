//! Lint for unfinished work: placeholder and debug macros, ignored tests and to-do markers.

use super::Finding;
use crate::rust_source::Source;
use crate::tree::Tree;

const HINT: &str = "finish the work, or document the limitation";

/// To-do markers, split with `concat!` so that this file contains none.
const MARKERS: [&str; 3] = [concat!("FIX", "ME"), concat!("X", "XX"), concat!("TO", "DO")];

/// The reasons that assign a test to a later tier, instead of disabling it.
const TIERS: [&str; 2] = ["slow", "nightly"];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let sources = tree.rust().filter_map(|(path, text)| Some((path, text, tree.source(path)?)));
    sources.flat_map(|(path, text, source)| inspect_file(path, text, source)).collect()
}

fn inspect_file(path: &str, text: &str, source: &Source<'_>) -> Vec<Finding> {
    let mut found: Vec<(usize, String)> = Vec::new();
    for name in ["todo", "unimplemented", "dbg"] {
        let lines = source.lines_of(&[name, "!"]);
        found.extend(lines.into_iter().map(|line| (line, format!("`{name}!`"))));
    }
    let has_tier = |line: usize| {
        let attribute = text.lines().nth(line - 1).unwrap_or_default();
        TIERS.iter().any(|tier| attribute.contains(&format!("ignore = \"{tier}\"]")))
    };
    let ignored = source.lines_of(&["#", "[", "ignore"]).into_iter();
    let skipped = ignored.filter(|line| !has_tier(*line));
    found.extend(skipped.map(|line| (line, "an ignored test".to_string())));
    for comment in &source.comments {
        let marker = MARKERS.iter().find(|marker| words(comment.text).any(|word| word == **marker));
        found.extend(marker.map(|marker| (comment.line, format!("a to-do marker: {marker}"))));
    }
    found.sort();
    found.into_iter().map(|(line, message)| Finding::at(path, line, message, HINT)).collect()
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '\\')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[&str]) {
        let found = inspect(&Tree::from_files(&[("crates/kv/src/lib.rs", text)]));
        let found: Vec<&str> = found.iter().map(|finding| finding.message.as_str()).collect();
        assert_eq!(found, expected, "in {text}");
    }

    #[test]
    fn reports_placeholders() {
        check(concat!("fn f() { to", "do!() }"), &["`todo!`"]);
        check(concat!("fn f() { unimple", "mented!(\"x\") }"), &["`unimplemented!`"]);
        check(concat!("fn f() { d", "bg!(1); }"), &["`dbg!`"]);
        check(concat!("#[ig", "nore = \"flaky\"] #[test] fn f() {}"), &["an ignored test"]);
        check("#[ignore = \"slow\"] #[test] fn f() {}", &[]);
        let marker = concat!("FIX", "ME");
        check(&format!("// {marker}: later"), &[&format!("a to-do marker: {marker}")]);
        check(&format!("/* one\n   {marker} */"), &[&format!("a to-do marker: {marker}")]);
    }

    #[test]
    fn ignores_similar_words() {
        check("/// The mastodon! and `\\xXX` escapes.\nfn ignore() {} let s = \"todo!\";", &[]);
    }
}
