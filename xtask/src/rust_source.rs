//! Rust source as a flat list of tokens, for the project lints. `proc-macro2` does the lexing.
//!
//! A grep-based lint would match inside comments and strings, and miss `use std::{fs, io}`.
//! Matching tokens avoids both problems.

#[cfg(test)]
mod tests;

use std::ops::Range;

use proc_macro2::{TokenStream, TokenTree};

/// A token's kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An identifier or a keyword.
    Word,
    /// One punctuation character, or `::`.
    Punctuation,
    /// A string, character or number, with its quotes.
    Literal,
}

/// A token and its location.
#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    pub kind: Kind,
    pub text: &'a str,
    /// The line number, starting at 1.
    pub line: usize,
}

/// One line of a comment.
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
    /// Tokenizes `text`. A file that does not lex has no tokens, and is left to the compiler.
    pub fn scan(text: &'a str) -> Source<'a> {
        let source = Source { tokens: Vec::new(), comments: Vec::new() };
        let mut flattener = Flattener { text, end: 0, line: 1, source };
        flattener.stream(text.parse().unwrap_or_default());
        flattener.skip_to(text.len());
        flattener.source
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

/// Converts token trees to a [`Source`]. The lexer drops comments, so they are the gaps between tokens.
struct Flattener<'a> {
    text: &'a str,
    /// The offset and the line at which the latest token ends.
    end: usize,
    line: usize,
    source: Source<'a>,
}

impl Flattener<'_> {
    fn stream(&mut self, stream: TokenStream) {
        for tree in stream {
            let range = tree.span().byte_range();
            // A doc comment becomes an attribute, whose tokens have the comment's span.
            let text = &self.text[range.clone()];
            if text.starts_with("//") || text.starts_with("/*") {
                continue;
            }
            match tree {
                TokenTree::Group(group) => {
                    self.token(Kind::Punctuation, range.start..range.start + 1);
                    self.stream(group.stream());
                    self.token(Kind::Punctuation, range.end - 1..range.end);
                }
                TokenTree::Ident(_) => self.token(Kind::Word, range),
                TokenTree::Punct(_) => self.token(Kind::Punctuation, range),
                TokenTree::Literal(_) => self.token(Kind::Literal, range),
            }
        }
    }

    fn token(&mut self, kind: Kind, range: Range<usize>) {
        let (text, is_adjacent) = (&self.text[range.clone()], range.start == self.end);
        self.skip_to(range.start);
        match self.source.tokens.last_mut() {
            Some(last) if is_adjacent && (last.text, text) == (":", ":") => last.text = "::",
            _ => self.source.tokens.push(Token { kind, text, line: self.line }),
        }
        self.line += text.matches('\n').count();
        self.end = range.end;
    }

    /// Collects the comments between the latest token and `offset`.
    fn skip_to(&mut self, offset: usize) {
        for (text, line) in self.text[self.end..offset].split('\n').zip(self.line..) {
            self.source
                .comments
                .extend((!text.trim().is_empty()).then_some(Comment { text, line }));
            self.line = line;
        }
    }
}
