//! Splitting of an item into columns, with the quotes of CSV.

use memchr::{memchr, memmem};

/// Splits `item` at each `separator`. With `has_quotes`, a column that is enclosed in double quotes
/// may contain the separator, and `""` for a quote. Any other quote is literal.
pub(super) fn split(
    item: &[u8],
    separator: &str,
    has_quotes: bool,
) -> Result<Vec<Vec<u8>>, String> {
    let has_quotes = has_quotes && !separator.contains('"');
    let separator = separator.as_bytes();
    let (mut columns, mut remaining) = (Vec::new(), Some(item));
    while let Some(text) = remaining {
        let (column, rest) = match text.strip_prefix(b"\"").filter(|_| has_quotes).map(unquote) {
            Some(Some((column, rest))) if rest.is_empty() || rest.starts_with(separator) => {
                (column, rest)
            }
            // Most programs that write tabs do not quote, so a single quote is ordinary there.
            Some(None) if separator != b"\t" => {
                let number = columns.len() + 1;
                return Err(format!(
                    "the quote of column {number} is not closed: an item cannot span lines"
                ));
            }
            _ => {
                let (column, rest) =
                    text.split_at(memmem::find(text, separator).unwrap_or(text.len()));
                (column.to_vec(), rest)
            }
        };
        columns.push(column);
        remaining = rest.strip_prefix(separator);
    }
    Ok(columns)
}

/// Returns the text up to the closing quote and the text after it, or `None` if there is none.
fn unquote(mut text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut column = Vec::new();
    loop {
        let (before, rest) = text.split_at(memchr(b'"', text)?);
        column.extend_from_slice(before);
        let Some(after) = rest.strip_prefix(b"\"\"") else { return Some((column, rest.get(1..)?)) };
        column.push(b'"');
        text = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_enclose_whole_columns() {
        for (item, separator, expected) in [
            (r#""a, b","""c""","","#, ",", r#"a, b|"c"||"#),
            (r#"5" disk,"a" b"#, ",", r#"5" disk|"a" b"#),
            ("\"a\tb", "\t", "\"a|b"),
            (r#""a"b"#, "\"", "|a|b"),
        ] {
            let columns = split(item.as_bytes(), separator, true).unwrap();
            assert_eq!(columns.join(&b'|'), expected.as_bytes(), "{item}");
        }
        assert!(split(b"a,\"b", ",", true).unwrap_err().contains("column 2 is not closed"));
    }
}
