//! Generation of the benchmark tables and the chart in the docs from `bench/results/`.
//!
//! Each table is delimited by `<!-- table: NAME -->` and `<!-- /table -->`, and is never edited by
//! hand. The lists of errors and metrics are generated from the source instead.

mod chart;
mod reference;
mod render;

use anyhow::{Context, Result, bail};
use std::path::Path;

use crate::tree::Tree;
use reference::{errors, metrics};

/// The document that holds the tables.
const DOCUMENT: &str = "docs/reference/benchmarks.md";

/// The chart, and the results that it shows.
const CHART: (&str, &str) = ("docs/ratio-to-redis.svg", "bench/results/ratio-to-redis.json");

const BEGIN: &str = "<!-- table: ";
const BEGIN_CLOSE: &str = " -->";
const END: &str = "<!-- /table -->";

/// Regenerates the tables and the chart. With `check_only`, reports whether they are current
/// instead.
pub fn run(root: &Path, check_only: bool) -> Result<bool> {
    let read = |file: &str| {
        std::fs::read_to_string(root.join(file)).with_context(|| format!("cannot read {file}"))
    };
    let tables = replace_tables(&read(DOCUMENT)?, |name| render::table(root, name))
        .with_context(|| format!("the tables of {DOCUMENT}"))?;
    let chart = chart::render(&serde_json::from_str(&read(CHART.1)?).context(CHART.1)?);
    let tree = Tree::read(root)?;
    let errors = errors::render(&tree, &read(errors::PAGE)?).context(errors::PAGE)?;
    let metrics = metrics::render(&tree, &read(metrics::PAGE)?).context(metrics::PAGE)?;
    let mut current = true;
    for (file, rendered) in
        [(DOCUMENT, tables), (CHART.0, chart), (errors::PAGE, errors), (metrics::PAGE, metrics)]
    {
        if read(file).is_ok_and(|text| text == rendered) {
            continue;
        }
        if check_only {
            println!("{file} is out of date");
            current = false;
        } else {
            std::fs::write(root.join(file), rendered)
                .with_context(|| format!("cannot write {file}"))?;
        }
    }
    Ok(current)
}

/// Replaces the text between each pair of markers with the rendered table.
fn replace_tables(text: &str, table: impl Fn(&str) -> Result<String>) -> Result<String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(begin) = rest.find(BEGIN) {
        let after = &rest[begin + BEGIN.len()..];
        let Some((name, body)) = after.split_once(BEGIN_CLOSE) else {
            bail!("unterminated marker: {}", after.lines().next().unwrap_or_default());
        };
        let Some(end) = body.find(END) else {
            bail!("the table {name} is not closed by {END}");
        };
        out.push_str(&rest[..begin]);
        out.push_str(&format!("{BEGIN}{name}{BEGIN_CLOSE}\n{}\n", table(name)?.trim_end()));
        rest = &body[end..];
    }
    out.push_str(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_text_between_markers() {
        let text = "a\n<!-- table: x -->\nold\n<!-- /table -->\nb\n";
        let rendered = replace_tables(text, |name| Ok(format!("new {name}"))).expect("closed");
        assert_eq!(rendered, "a\n<!-- table: x -->\nnew x\n<!-- /table -->\nb\n");
        assert_eq!(
            replace_tables(&rendered, |name| Ok(format!("new {name}"))).expect("closed"),
            rendered
        );
    }

    #[test]
    fn rejects_unclosed_table() {
        assert!(replace_tables("<!-- table: x -->\nold\n", |_| Ok(String::new())).is_err());
    }
}
