//! Generation of the lists of errors and metrics from the string literals in the source.
//!
//! Reading the source needs no build of the server, and also finds the errors and metrics that only
//! a fault brings about. Each page is its own template: the generator rewrites one column of its
//! tables, and keeps the explanations beside it.

pub mod errors;
pub mod metrics;

use crate::rust_source::Source;
use crate::tree::Tree;

/// Returns the code, without tests, of the Rust files whose paths satisfy `filter`.
fn sources(tree: &Tree, filter: impl Fn(&str) -> bool) -> impl Iterator<Item = Source<'static>> {
    tree.rust()
        .filter(move |(path, _)| filter(path) && !path.contains("tests"))
        .filter_map(|(path, _)| Some(tree.source(path)?.without_tests()))
}

/// Returns the text of a string or byte string literal, or `None` for any other token.
fn string_value(token: &str) -> Option<String> {
    let quoted = token.trim_start_matches('b').strip_prefix('"')?.strip_suffix('"')?;
    let mut lines = quoted.split("\\\n");
    let joined: String = lines.next().into_iter().chain(lines.map(str::trim_start)).collect();
    Some(joined.replace("\\\"", "\"").replace("\\r", "").replace("\\n", "\n"))
}
