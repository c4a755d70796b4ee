//! Command templates with the placeholders of GNU parallel.

use memchr::{memchr, memrchr};
use serde::{Deserialize, Serialize};

use super::{columns, escape, unescape};

/// The shells whose `-c` script must not contain a placeholder.
const SHELLS: [&str; 7] = ["sh", "bash", "dash", "ash", "zsh", "ksh", "fish"];

/// The placeholders that release 0.3.0 lacks.
const EXTENSIONS: [&[u8]; 3] = [b"%", b"lbrace", b"rbrace"];

/// A program and its arguments, with placeholders for an item.
///
/// | Placeholder | For the item `dir/a.txt` |
/// |---|---|
/// | `{}` | `dir/a.txt` |
/// | `{.}` | `dir/a` |
/// | `{/}` | `a.txt` |
/// | `{//}` | `dir` |
/// | `{/.}` | `a` |
/// | `{#}` | The item's number |
/// | `{%}` | The slot's number |
/// | `{lbrace}`, `{rbrace}` | `{`, `}` |
/// | `{1}`, `{2/}` and so on | The same for one column. Without a separator, `{1}` is the item |
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The escaped words.
    words: Vec<String>,
    column_separator: Option<String>,
    /// Whether `{%}`, `{lbrace}`, `{rbrace}` and quoted columns are recognized. They are literal
    /// text in a template that release 0.3.0 has stored.
    #[serde(default)]
    is_extended: bool,
    /// Whether `{1}` is the whole item if there is no separator. It is literal text in a template
    /// that a release before 0.5.0 has stored.
    #[serde(default)]
    has_implicit_column: bool,
}

/// A parsed placeholder.
struct Placeholder<'a> {
    /// The column, counting from 1.
    column: Option<usize>,
    modifier: &'a [u8],
}

impl Placeholder<'_> {
    /// Returns whether the value depends on the item.
    fn is_item(&self) -> bool {
        !EXTENSIONS.contains(&self.modifier)
    }
}

impl Template {
    /// Creates a template. If it has no placeholder for the item, the item or its columns are appended.
    ///
    /// # Errors
    /// Returns a human-readable message if there is no program, or a shell would interpret items.
    pub fn new(words: &[Vec<u8>], column_separator: Option<String>) -> Result<Self, String> {
        if words.first().is_none_or(Vec::is_empty) || column_separator.as_deref() == Some("") {
            return Err("the command or the column separator is empty".into());
        }
        let template = Self {
            words: words.iter().map(|word| escape(word)).collect(),
            column_separator,
            is_extended: true,
            has_implicit_column: true,
        };
        let is_text =
            |placeholder: &Placeholder<'_>| placeholder.is_item() && placeholder.modifier != b"#";
        if shell_scripts(&template.words).any(|script| template.has_placeholder(script, is_text)) {
            return Err(
                "a placeholder inside a shell script would run items as code\nhint: pass it \
                        as an argument: sh -c 'wc -l \"$1\"' sh {}\nhint: for a literal {}, write \
                        {lbrace}{rbrace}"
                    .into(),
            );
        }
        Ok(template)
    }

    /// Returns the program, unless it depends on the item.
    pub fn program(&self) -> Option<Vec<u8>> {
        self.words
            .first()
            .filter(|word| !self.has_placeholder(word, |_| true))
            .map(|word| unescape(word))
    }

    /// Returns whether both templates were created from the same arguments.
    pub(super) fn has_same_words(&self, other: &Self) -> bool {
        self.words == other.words && self.column_separator == other.column_separator
    }

    pub(super) fn has_old_syntax(&self) -> bool {
        !self.is_extended
    }

    /// Returns whether release 0.3.0 builds other arguments for `item` than this one.
    pub(super) fn depends_on_syntax(&self, item: &[u8]) -> bool {
        let other = Self { is_extended: !self.is_extended, ..self.clone() };
        self.expand(item, 1) != other.expand(item, 1)
    }

    fn has_placeholder(&self, word: &str, is_wanted: fn(&Placeholder<'_>) -> bool) -> bool {
        let mut rest = word.as_bytes();
        while let Some((_, placeholder, after)) = self.next_placeholder(rest) {
            if is_wanted(&placeholder) {
                return true;
            }
            rest = after;
        }
        false
    }

    /// Returns the text before the first placeholder, the placeholder, and the text after it. Other
    /// braces, as in an awk program, are literal.
    fn next_placeholder<'a>(
        &self,
        word: &'a [u8],
    ) -> Option<(&'a [u8], Placeholder<'a>, &'a [u8])> {
        memchr::memchr_iter(b'{', word).find_map(|open| {
            let (before, rest) = word.split_at(open);
            let (inner, after) = rest.split_at(memchr(b'}', rest)?);
            let inner = inner.get(1..)?;
            let (digits, modifier) =
                inner.split_at(inner.iter().take_while(|byte| byte.is_ascii_digit()).count());
            let column = match digits {
                [] => None,
                // `${1}` is a shell's parameter, and higher numbers are common in regular expressions.
                b"1" if self.has_implicit_column && !before.ends_with(b"$") => Some(1),
                _ => Some(
                    std::str::from_utf8(digits)
                        .ok()?
                        .parse()
                        .ok()
                        .filter(|_| self.column_separator.is_some())?,
                ),
            };
            let is_known = matches!(modifier, b"" | b"." | b"/" | b"//" | b"/.")
                || inner == b"#"
                || self.is_extended && EXTENSIONS.contains(&inner);
            is_known.then_some((before, Placeholder { column, modifier }, after.get(1..)?))
        })
    }

    /// Returns the program and arguments for an item in slot 1.
    ///
    /// # Errors
    /// Returns a human-readable message if the item lacks a column.
    pub fn expand(&self, item: &[u8], number: u64) -> Result<Vec<Vec<u8>>, String> {
        self.expand_in_slot(item, number, 1)
    }

    pub(super) fn expand_in_slot(
        &self,
        item: &[u8],
        number: u64,
        slot: u32,
    ) -> Result<Vec<Vec<u8>>, String> {
        let columns = self.columns(item)?;
        let mut words = Vec::new();
        for word in &self.words {
            let (word, mut expanded) = (unescape(word), Vec::new());
            let mut rest = &word[..];
            while let Some((before, Placeholder { column, modifier }, after)) =
                self.next_placeholder(rest)
            {
                let text = match column {
                    None => item,
                    Some(column) => columns
                        .get(column.wrapping_sub(1))
                        .ok_or_else(|| format!("the item has no column {column}"))?,
                };
                expanded.extend_from_slice(before);
                expanded.extend(modify(text, modifier, number, slot));
                rest = after;
            }
            expanded.extend_from_slice(rest);
            words.push(expanded);
        }
        if !self.words.iter().any(|word| self.has_placeholder(word, |found| found.is_item())) {
            words.extend(columns);
        }
        Ok(words)
    }

    fn columns(&self, item: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let Some(separator) = &self.column_separator else { return Ok(vec![item.to_vec()]) };
        columns::split(item, separator, self.is_extended)
    }

    /// Returns the parts of an item that may name files: its columns, and the whole item.
    pub(super) fn file_names(&self, item: &[u8]) -> Vec<Vec<u8>> {
        let mut names = self.columns(item).unwrap_or_default();
        if names.len() != 1 {
            names.push(item.to_vec());
        }
        names
    }
}

impl std::fmt::Display for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let quote = |word: &String| match word.contains([' ', '\'', '"']) || word.is_empty() {
            true => format!("'{}'", word.replace('\'', "'\\''")),
            false => word.clone(),
        };
        f.write_str(&self.words.iter().map(quote).collect::<Vec<_>>().join(" "))
    }
}

/// Iterates over the `-c` scripts of the shells in a command, also behind a wrapper such as `env`.
fn shell_scripts(words: &[String]) -> impl Iterator<Item = &String> {
    (0..words.len()).filter_map(|start| {
        let (program, arguments) = words.get(start..)?.split_first()?;
        SHELLS.contains(&program.rsplit('/').next()?).then(|| shell_script(arguments))?
    })
}

/// Returns a shell's first operand if `-c` precedes it. Later options belong to the script.
fn shell_script(arguments: &[String]) -> Option<&String> {
    let (mut arguments, mut is_script) = (arguments.iter(), false);
    loop {
        let word = arguments.next()?;
        let has_value = match word.as_str() {
            "--rcfile" | "--init-file" | "--emulate" => true,
            _ if word.starts_with("--") => false,
            _ if word.starts_with(['-', '+']) => {
                is_script |= word.contains('c');
                // As in `-euo pipefail`.
                word.contains(['o', 'O'])
            }
            _ => return is_script.then_some(word),
        };
        if has_value && !arguments.as_slice().first()?.starts_with('-') {
            arguments.next();
        }
    }
}

fn modify(path: &[u8], modifier: &[u8], number: u64, slot: u32) -> Vec<u8> {
    let name_start = memrchr(b'/', path).map_or(0, |slash| slash + 1);
    let stem_end = memrchr(b'.', path).filter(|dot| *dot > name_start).unwrap_or(path.len());
    let range = match (modifier, name_start) {
        (b"#", _) => return number.to_string().into_bytes(),
        (b"%", _) => return slot.to_string().into_bytes(),
        (b"lbrace", _) => return b"{".to_vec(),
        (b"rbrace", _) => return b"}".to_vec(),
        (b"//", 0) => return b".".to_vec(),
        (b"//", _) => 0..(name_start - 1).max(1),
        (b".", _) => 0..stem_end,
        (b"/", _) => name_start..path.len(),
        (b"/.", _) => name_start..stem_end,
        _ => 0..path.len(),
    };
    path.get(range).unwrap_or_default().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(command: &[&str], separator: Option<&str>, item: &str) -> Result<String, String> {
        let words: Vec<Vec<u8>> = command.iter().map(|word| word.as_bytes().to_vec()).collect();
        let words =
            Template::new(&words, separator.map(str::to_owned))?.expand(item.as_bytes(), 7)?;
        Ok(String::from_utf8(words.join(&b'|')).unwrap())
    }

    #[test]
    fn expands_placeholders_once() {
        let all = ["x", "{}", "{.}", "{/}", "{//}", "{/.}.gz", "{#}", "{print}", "{2}"];
        for (item, expected) in [
            ("d.x/a.b.txt", "x|d.x/a.b.txt|d.x/a.b|a.b.txt|d.x|a.b.gz|7|{print}|{2}"),
            ("/.rc", "x|/.rc|/.rc|.rc|/|.rc.gz|7|{print}|{2}"),
            ("$(a) {#}", "x|$(a) {#}|$(a) {#}|$(a) {#}|.|$(a) {#}.gz|7|{print}|{2}"),
        ] {
            assert_eq!(expand(&all, None, item).as_deref(), Ok(expected));
        }
        assert_eq!(expand(&["x", "-v"], None, "a b").as_deref(), Ok("x|-v|a b"));
        assert_eq!(expand(&["x"], Some(", "), "a, , c").as_deref(), Ok("x|a||c"));
        assert_eq!(expand(&["x", "{2/}"], Some(","), "a,b/c").as_deref(), Ok("x|c"));
        assert!(expand(&["x", "{3}"], Some(","), "a,b").unwrap_err().contains("no column 3"));
    }

    #[test]
    fn item_without_separator_is_the_first_column() {
        assert_eq!(expand(&["x", "{1}", "{1/.}"], None, "d/a b.c").as_deref(), Ok("x|d/a b.c|a b"));
        assert_eq!(
            expand(&["sh", "-c", "cat ${1}", "sh"], None, "a").as_deref(),
            Ok("sh|-c|cat ${1}|sh|a")
        );
        let stored = r#"{"words":["x","{1}"],"column_separator":null,"is_extended":true}"#;
        let words = serde_json::from_str::<Template>(stored).unwrap().expand(b"a", 1).unwrap();
        assert_eq!(words.join(&b'|'), b"x|{1}|a");
    }

    #[test]
    fn slots_and_braces_do_not_stand_for_the_item() {
        let command = ["sh", "-c", "echo {%} {lbrace}{rbrace} {lbrace}#}"];
        assert_eq!(expand(&command, None, "a").as_deref(), Ok("sh|-c|echo 1 {} {#}|a"));
    }

    #[test]
    fn options_after_a_script_file_are_its_own() {
        assert_eq!(
            expand(&["bash", "run.sh", "-c", "{}"], None, "a").as_deref(),
            Ok("bash|run.sh|-c|a")
        );
    }

    #[test]
    fn keeps_items_out_of_shell_scripts() {
        for command in [
            &["sh", "-c", "cat {}"][..],
            &["env", "A=1", "/bin/bash", "-ec", "cat '{/}'"],
            &["bash", "-euo", "pipefail", "-c", "cat {}"],
            &["bash", "-c", "-o", "pipefail", "cat {}"],
            &["bash", "wrapper.sh", "sh", "-c", "cat {}"],
        ] {
            assert!(expand(command, None, "a").unwrap_err().contains("as an argument"));
        }
        assert_eq!(
            expand(&["sh", "-c", "cat $1", "sh", "{}"], None, "a").as_deref(),
            Ok("sh|-c|cat $1|sh|a")
        );
    }
}
