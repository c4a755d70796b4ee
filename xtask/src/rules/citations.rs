//! Lint for citations of unknown protocol rules.

use super::Finding;
use crate::tree::Tree;

/// The page whose level-3 headings name the protocol rules.
const PROTOCOL: &str = "docs/internals/protocol.md";

const RULE_HINT: &str = "the rules and their names are in docs/internals/protocol.md";

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let Some(protocol) = tree.text(PROTOCOL) else { return findings };
    let headings = protocol.lines().filter(|line| line.starts_with('#'));
    let rules: Vec<String> =
        headings.map(|line| line.trim_matches(['#', ' ']).to_lowercase()).collect();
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
    fn reports_unknown_rule() {
        let files = [
            (PROTOCOL, "### Torn tail\n### One owner"),
            ("a.rs", "// (rule \"torn tail\"), (rules \"one owner\" and \"two owners\")"),
        ];
        assert_eq!(found(&files), ["unknown protocol rule \"two owners\""]);
    }
}
