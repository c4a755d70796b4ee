//! The list of node metrics, whose second column is each metric's `HELP` text.
//!
//! A declaration is recognized by its literals: a name with a help text. The `monitoring` tests
//! compare the result with a running node, so they notice a declaration of another shape.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};

use super::{sources, string_value};
use crate::rust_source::Source;
use crate::tree::Tree;

pub const PAGE: &str = "docs/reference/metrics-and-api.md";

/// Returns `page` with the current help texts.
///
/// # Errors
/// Fails if a row names no metric, or a metric has no row.
pub fn render(tree: &Tree, page: &str) -> Result<String> {
    let help = help_texts(tree);
    let mut missing: BTreeSet<&String> = help.keys().collect();
    let mut rendered = String::new();
    for line in page.lines() {
        let mut cells: Vec<&str> = line.split('|').collect();
        let padded;
        if let ["", first, meaning, ..] = cells.as_mut_slice()
            && let Some(name) = first.split('`').nth(1)
            && let Some(name) = name.strip_prefix("kontiki_").or(name.strip_prefix("process_"))
        {
            // The registry appends these suffixes to the declared name.
            let declared = ["", "_total", "_seconds"]
                .iter()
                .find_map(|suffix| help.get_key_value(name.strip_suffix(suffix)?));
            let Some((declared, text)) = declared else {
                bail!("no metric is named {name}\nhint: correct or delete its row");
            };
            missing.remove(declared);
            padded = format!(" {text} ");
            *meaning = &padded;
        }
        rendered += &(cells.join("|") + "\n");
    }
    ensure!(missing.is_empty(), "add a row for each of the metrics {missing:?}");
    Ok(rendered)
}

/// Returns the help text of each declared name.
fn help_texts(tree: &Tree) -> BTreeMap<String, String> {
    let declares_metrics = |path: &str| {
        path == "crates/health/src/render.rs"
            || path.starts_with("crates/node/src/")
                && path.contains("metrics")
                && !path.ends_with("slow_log.rs")
    };
    let mut help = BTreeMap::new();
    for source in sources(tree, declares_metrics) {
        scan(&source, &mut help);
    }
    help
}

/// Collects a file's declarations.
fn scan(source: &Source, help: &mut BTreeMap<String, String>) {
    let string = |at: usize| string_value(source.tokens.get(at)?.text);
    let is_type = |at| matches!(string(at).as_deref(), Some("counter" | "gauge" | "histogram"));
    // The value of the latest `let help = "…"`.
    let mut variable = None;
    for at in 0..source.tokens.len() {
        if source.matches(at, &["let", "help", "="]) {
            variable = string(at + 3);
        }
        let Some(literal) = string(at) else { continue };
        let verbatim = literal
            .lines()
            .filter_map(|line| line.strip_prefix("# HELP process_")?.split_once(' '));
        help.extend(verbatim.map(|(name, text)| (name.to_owned(), text.to_owned())));

        let is_name = literal.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        if !is_name || is_type(at) || !source.matches(at + 1, &[","]) {
            continue;
        }
        let next = if is_type(at + 2) { at + 4 } else { at + 2 };
        let is_variable = source.tokens.get(next).is_some_and(|token| token.text == "help");
        let text = if is_variable { variable.clone() } else { string(next) };
        let is_help =
            |text: &String| text.starts_with(|c: char| c.is_ascii_uppercase() || c == '1');
        help.extend(text.filter(is_help).map(|text| (literal, text)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(page: &str) -> Result<String> {
        let code = r#"metric!("a", "Reads"); let help = "Lag"; page.metric("b", "gauge", help);
            [("part", "peers")]"#;
        render(&Tree::from_files(&[("crates/node/src/metrics.rs", code)]), page)
    }

    #[test]
    fn rewrites_meanings_and_keeps_notes() {
        assert_eq!(
            rendered("| `kontiki_a_total` | Old | Note |\n| `kontiki_b` ||").unwrap(),
            "| `kontiki_a_total` | Reads | Note |\n| `kontiki_b` | Lag |\n"
        );
    }

    #[test]
    fn rejects_missing_and_stale_rows() {
        assert!(rendered("").unwrap_err().to_string().contains(r#"{"a", "b"}"#));
        assert!(rendered("| `kontiki_gone` ||").unwrap_err().to_string().contains("gone"));
    }
}
