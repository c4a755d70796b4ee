//! Lint for broken Markdown links and citations of unknown protocol rules.

use super::Finding;
use crate::tree::Tree;

/// The page whose level-3 headings name the protocol rules.
const PROTOCOL: &str = "docs/internals/protocol.md";

const LINK_HINT: &str = "name a file and a heading that exist, relative to this document";
const RULE_HINT: &str = "the rules and their names are in docs/internals/protocol.md";

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let documents = tree.iter().filter(|(path, _)| path.ends_with(".md"));
    let mut findings: Vec<Finding> =
        documents.flat_map(|(path, text)| dead_links(tree, path, text)).collect();
    let Some(protocol) = tree.text(PROTOCOL) else { return findings };
    let rules: Vec<String> = headings(protocol).map(|heading| heading.to_lowercase()).collect();
    for (path, text) in tree.iter() {
        for (line, rule) in cited_rules(text) {
            if !rules.contains(&rule) {
                findings.push(Finding::at(
                    path,
                    line,
                    format!("unknown protocol rule {rule:?}"),
                    RULE_HINT,
                ));
            }
        }
    }
    findings
}

/// Returns the numbered lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter_map(move |(at, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        (!is_fence && !is_code).then_some((at + 1, line))
    })
}

fn headings(text: &str) -> impl Iterator<Item = &str> {
    prose(text).filter(|(_, line)| line.starts_with('#')).map(|(_, line)| {
        let heading = line.trim_start_matches('#');
        heading.trim()
    })
}

fn dead_links(tree: &Tree, path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in prose(text) {
        for target in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if target.contains(':') {
                continue;
            }
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { path.to_owned() } else { resolve_relative(path, file) };
            let exists = match tree.text(&file) {
                Some(found) if !heading.is_empty() => {
                    headings(found).any(|line| anchor(line) == heading)
                }
                Some(_) => true,
                // The target may be a directory.
                None => tree.iter().any(|(other, _)| other.starts_with(&format!("{file}/"))),
            };
            if !exists {
                findings.push(Finding::at(
                    path,
                    number,
                    format!("a dead link to {target}"),
                    LINK_HINT,
                ));
            }
        }
    }
    findings
}

/// Resolves `target`, relative to the document at `path`, to a path from the root.
fn resolve_relative(path: &str, target: &str) -> String {
    let mut parts: Vec<&str> = path.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "." | "" => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns GitHub's anchor for a heading.
fn anchor(heading: &str) -> String {
    let characters =
        heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    characters.map(|c| if c == ' ' { '-' } else { c }).collect::<String>().to_lowercase()
}

/// Returns the quoted names after `rule` or `rules`, including lists joined by `and` or commas.
fn cited_rules(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let parts: Vec<&str> = line.split('"').collect();
        let mut is_citing = false;
        for pair in parts.chunks(2) {
            let [before, quoted] = pair else { break };
            let before = before.to_lowercase();
            is_citing = before.ends_with("(rule ")
                || before.ends_with("(rules ")
                || is_citing && matches!(before.as_str(), " and " | ", ");
            if is_citing {
                found.push((at + 1, (*quoted).to_owned()));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        inspect(&Tree::from_files(files)).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn accepts_valid_links() {
        let files = [
            (
                "README.md",
                "[a](docs/a.md) [b](docs/a.md#the-end-its-here) [c](#top) [d](docs)\n# Top",
            ),
            ("docs/a.md", "[up](../README.md#top) [w](https://x.org/y)\n## The end: it's here"),
        ];
        assert_eq!(found(&files), Vec::<String>::new());
    }

    #[test]
    fn reports_dead_links() {
        let files = [
            ("docs/a.md", "[a](b.md)\n[b](#nowhere)\n```\n[c](d.md)\n# nowhere\n```"),
            ("b.md", ""),
        ];
        assert_eq!(found(&files), ["a dead link to b.md", "a dead link to #nowhere"]);
    }

    #[test]
    fn reports_unknown_rule() {
        let files = [
            (PROTOCOL, "### Torn tail\n### One owner"),
            ("a.rs", "// (rule \"torn tail\"), (rules \"one owner\" and \"two owners\")"),
        ];
        assert_eq!(found(&files), ["unknown protocol rule \"two owners\""]);
    }
}
