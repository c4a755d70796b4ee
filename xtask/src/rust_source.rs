//! Minimal Rust lexer for the project lints: words, punctuation, literals and comments.
//!
//! A grep-based lint would match inside comments and strings, and miss `use std::{fs, io}`.
//! Matching tokens avoids both problems.

#[cfg(test)]
mod tests;

/// A token's kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An identifier or a keyword.
    Word,
    /// One punctuation character, or `::`.
    Punctuation,
    /// A string, character or number, with its quotes.
    Literal,
    /// A lifetime, with its quote.
    Lifetime,
}

/// A token and its location.
#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    pub kind: Kind,
    pub text: &'a str,
    /// The line number, starting at 1.
    pub line: usize,
}

/// A comment and the line that it starts on.
#[derive(Clone, Copy, Debug)]
pub struct Comment<'a> {
    pub text: &'a str,
    pub line: usize,
}

/// One path of a `use` declaration.
#[derive(PartialEq, Eq, Debug)]
pub struct Import<'a> {
    /// The segments, the last of which may be `self` or `*`.
    pub path: Vec<&'a str>,
    /// The alias, or else the last segment.
    pub name: &'a str,
}

/// A tokenized file.
pub struct Source<'a> {
    pub tokens: Vec<Token<'a>>,
    pub comments: Vec<Comment<'a>>,
}

impl<'a> Source<'a> {
    /// Tokenizes `text`. Accepts invalid Rust, leaving syntax errors to the compiler.
    pub fn scan(text: &'a str) -> Source<'a> {
        let mut scanner =
            Scanner { text, at: 0, line: 1, tokens: Vec::new(), comments: Vec::new() };
        while scanner.at < text.len() {
            scanner.step();
        }
        Source { tokens: scanner.tokens, comments: scanner.comments }
    }

    /// Returns a copy without the `#[cfg(test)]` items.
    pub fn without_tests(&self) -> Source<'a> {
        let mut remaining = Vec::with_capacity(self.tokens.len());
        let mut at = 0;
        while at < self.tokens.len() {
            if is_test_attribute(&self.tokens[at..]) {
                at = end_of_item(&self.tokens, at);
            } else {
                remaining.push(self.tokens[at]);
                at += 1;
            }
        }
        Source { tokens: remaining, comments: self.comments.clone() }
    }

    /// Returns whether the tokens at `at` match `pattern`.
    pub fn matches(&self, at: usize, pattern: &[&str]) -> bool {
        matches(&self.tokens[at..], pattern)
    }

    /// Returns the lines on which the token sequence `pattern` starts.
    pub fn lines_of(&self, pattern: &[&str]) -> Vec<usize> {
        let positions = (0..self.tokens.len()).filter(|at| self.matches(*at, pattern));
        positions.map(|at| self.tokens[at].line).collect()
    }

    /// Returns every path, such as `std::fs::File`, expanding groups such as `std::{fs, io}`.
    pub fn paths(&self) -> Vec<(String, usize)> {
        let mut paths = Vec::new();
        let mut at = 0;
        while at < self.tokens.len() {
            if self.tokens[at].kind == Kind::Word {
                at = read_path(&self.tokens, at, "", &mut paths);
            } else {
                at += 1;
            }
        }
        paths
    }

    /// Returns the segments of every path that starts with `crate::` or `super::`.
    pub fn relative_paths(&self) -> Vec<Vec<&'a str>> {
        let mut paths = Vec::new();
        let mut rest = self.tokens.as_slice();
        while let [first, tail @ ..] = rest {
            rest = tail;
            if !matches!(first.text, "crate" | "super") {
                continue;
            }
            let mut path = vec![first.text];
            while let [Token { text: "::", .. }, Token { kind: Kind::Word, text, .. }, tail @ ..] =
                rest
            {
                path.push(*text);
                rest = tail;
            }
            paths.extend((path.len() > 1).then_some(path));
        }
        paths
    }

    /// Splits the file into its `use` declarations, with groups expanded, and all other code.
    pub fn split_imports(self) -> (Vec<Import<'a>>, Source<'a>) {
        let (mut imports, mut other) = (Vec::new(), Vec::new());
        let mut tokens = self.tokens.into_iter().peekable();
        while let Some(token) = tokens.next() {
            // `use<'a>` is a capture bound.
            if token.text == "use" && tokens.peek().is_some_and(|next| next.text != "<") {
                let declaration = tokens.by_ref().map(|token| token.text);
                expand_use(declaration.take_while(|text| *text != ";"), &mut imports);
            } else {
                other.push(token);
            }
        }
        (imports, Source { tokens: other, comments: self.comments })
    }
}

/// Appends the paths of a `use` declaration, given as the tokens between `use` and `;`.
fn expand_use<'a>(tokens: impl Iterator<Item = &'a str>, imports: &mut Vec<Import<'a>>) {
    let (mut path, mut alias) = (Vec::new(), None);
    // The length of the prefix of each open group.
    let mut groups: Vec<usize> = Vec::new();
    let mut tokens = tokens.chain([","]);
    while let Some(token) = tokens.next() {
        match token {
            "::" => {}
            "as" => alias = tokens.next(),
            "{" => groups.push(path.len()),
            "," | "}" => {
                let prefix = groups.last().copied().unwrap_or(0);
                if let [.., last] = path[prefix..] {
                    imports.push(Import { path: path.clone(), name: alias.take().unwrap_or(last) });
                }
                if token == "}" {
                    groups.pop();
                }
                path.truncate(groups.last().copied().unwrap_or(0));
            }
            segment => path.push(segment),
        }
    }
}

/// Returns whether `tokens` start with `pattern`.
pub fn matches(tokens: &[Token<'_>], pattern: &[&str]) -> bool {
    tokens.len() >= pattern.len()
        && tokens.iter().zip(pattern).all(|(token, text)| token.text == *text)
}

/// Returns whether `tokens` start with a test-only attribute: `#[cfg(test)]` or
/// `#[cfg(all(test, …))]`. `any(test, …)` does not count, since its item is also built without
/// tests.
pub fn is_test_attribute(tokens: &[Token<'_>]) -> bool {
    matches(tokens, &["#", "[", "cfg", "(", "test", ")", "]"])
        || matches(tokens, &["#", "[", "cfg", "(", "all", "(", "test"])
}

/// Returns the position after the item whose attributes start at `at`.
fn end_of_item(tokens: &[Token<'_>], mut at: usize) -> usize {
    while matches(&tokens[at..], &["#", "["]) {
        at = skip_group(tokens, at + 1);
    }
    while at < tokens.len() {
        match tokens[at].text {
            ";" => return at + 1,
            "{" => return skip_group(tokens, at),
            "(" | "[" => at = skip_group(tokens, at),
            _ => at += 1,
        }
    }
    at
}

/// Returns the position after the bracket that closes the one at `at`.
pub fn skip_group(tokens: &[Token<'_>], mut at: usize) -> usize {
    let mut depth = 0usize;
    while at < tokens.len() {
        match tokens[at].text {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth = depth.saturating_sub(1),
            _ => {}
        }
        at += 1;
        if depth == 0 {
            break;
        }
    }
    at
}

/// Parses the path that starts with the word at `at`, prepending `prefix`. Returns the position
/// after it.
fn read_path(
    tokens: &[Token<'_>],
    mut at: usize,
    prefix: &str,
    paths: &mut Vec<(String, usize)>,
) -> usize {
    let line = tokens[at].line;
    let mut path = join(prefix, tokens[at].text);
    at += 1;
    while matches(&tokens[at..], &["::"]) {
        match tokens.get(at + 1) {
            Some(next) if next.kind == Kind::Word => {
                path = join(&path, next.text);
                at += 2;
            }
            Some(next) if next.text == "{" => return read_group(tokens, at + 2, &path, paths),
            _ => break,
        }
    }
    paths.push((path, line));
    at
}

/// Parses `a, b::{c, d}, …}`, prepending `prefix` to each path.
fn read_group(
    tokens: &[Token<'_>],
    mut at: usize,
    prefix: &str,
    paths: &mut Vec<(String, usize)>,
) -> usize {
    while at < tokens.len() && tokens[at].text != "}" {
        if tokens[at].kind == Kind::Word && tokens[at].text != "as" {
            at = read_path(tokens, at, prefix, paths);
        } else {
            // Skip a comma, a glob, or `as` and its alias.
            at += if tokens[at].text == "as" { 2 } else { 1 };
        }
    }
    at + 1
}

fn join(prefix: &str, name: &str) -> String {
    if prefix.is_empty() { name.to_string() } else { format!("{prefix}::{name}") }
}

struct Scanner<'a> {
    text: &'a str,
    at: usize,
    line: usize,
    tokens: Vec<Token<'a>>,
    comments: Vec<Comment<'a>>,
}

impl<'a> Scanner<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn step(&mut self) {
        let rest = self.rest();
        let Some(first) = rest.chars().next() else { return };
        if first.is_whitespace() {
            self.skip(first.len_utf8());
        } else if rest.starts_with("//") {
            self.comment(rest.find('\n').unwrap_or(rest.len()));
        } else if rest.starts_with("/*") {
            self.comment(block_comment_length(rest));
        } else if let Some(length) = string_length(rest) {
            self.token(Kind::Literal, length);
        } else if first == '\'' {
            let (kind, length) = classify_quote(rest);
            self.token(kind, length);
        } else if first.is_alphanumeric() || first == '_' {
            let kind = if first.is_ascii_digit() { Kind::Literal } else { Kind::Word };
            self.token(kind, word_length(rest));
        } else if rest.starts_with("::") {
            self.token(Kind::Punctuation, 2);
        } else {
            self.token(Kind::Punctuation, first.len_utf8());
        }
    }

    fn token(&mut self, kind: Kind, length: usize) {
        self.tokens.push(Token { kind, text: &self.rest()[..length], line: self.line });
        self.skip(length);
    }

    fn comment(&mut self, length: usize) {
        self.comments.push(Comment { text: &self.rest()[..length], line: self.line });
        self.skip(length);
    }

    fn skip(&mut self, length: usize) {
        self.line += self.rest()[..length].matches('\n').count();
        self.at += length;
    }
}

fn word_length(rest: &str) -> usize {
    rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len())
}

/// Returns the length of the possibly nested block comment at the start of `rest`.
fn block_comment_length(rest: &str) -> usize {
    let mut depth = 0usize;
    let mut at = 0;
    while at < rest.len() {
        let positions = &rest.as_bytes()[at..];
        if positions.starts_with(b"/*") {
            depth += 1;
            at += 2;
        } else if positions.starts_with(b"*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += 1;
        }
    }
    rest.len()
}

/// Returns the length of the string literal at the start of `rest`, including its prefix (`b`, `c`,
/// `r`) and hashes.
fn string_length(rest: &str) -> Option<usize> {
    let prefix = ["br", "cr", "b", "c", "r", ""].into_iter().find(|prefix| {
        rest.strip_prefix(prefix).is_some_and(|after| after.starts_with(['"', '#']))
    })?;
    let after = &rest[prefix.len()..];
    if !prefix.ends_with('r') {
        return after.starts_with('"').then(|| prefix.len() + plain_string_length(after));
    }
    let hashes = after.len() - after.trim_start_matches('#').len();
    // `r#name` is a raw identifier.
    if !after[hashes..].starts_with('"') {
        return None;
    }
    let closing = format!("\"{}", "#".repeat(hashes));
    let inside = &after[hashes + 1..];
    let length = inside.find(&closing).map_or(inside.len(), |end| end + closing.len());
    Some(prefix.len() + hashes + 1 + length)
}

fn plain_string_length(after: &str) -> usize {
    let mut escaped = false;
    for (at, c) in after.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    after.len()
}

/// Returns the kind and length of the character literal or lifetime at the start of `rest`.
fn classify_quote(rest: &str) -> (Kind, usize) {
    let mut inside = rest.char_indices().skip(1);
    match (inside.next(), inside.next()) {
        (Some((_, '\\')), Some(_)) => {
            let end = rest[3.min(rest.len())..].find('\'').map_or(rest.len(), |end| end + 4);
            (Kind::Literal, end)
        }
        (Some(_), Some((at, '\''))) => (Kind::Literal, at + 1),
        _ => (Kind::Lifetime, 1 + word_length(&rest[1..])),
    }
}
