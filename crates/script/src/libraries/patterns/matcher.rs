//! A backtracking matcher for Lua patterns.

use mlua::{Lua, Result};

use crate::Watchdog;
use crate::failure::fail;
use crate::vm::BYTES_PER_FUEL;

const CAPTURES_MAX: usize = 32;

/// Maximum recursion depth, as in Lua 5.4.
const DEPTH_MAX: usize = 200;

#[derive(Clone, Copy, Debug)]
pub(super) enum Capture {
    /// An unfinished capture, with its start offset.
    Open(usize),
    Text(usize, usize),
    /// A position capture, `()`.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    pub(super) lua: &'a Lua,
    pub(super) text: &'a [u8],
    pattern: &'a [u8],
    pub(super) watchdog: &'a Watchdog,
    captures: Vec<Capture>,
    depth: usize,
}

/// The end offset of a match, or `None` if there is no match.
type MatchResult = Result<Option<usize>>;

impl<'a> Matcher<'a> {
    pub(super) fn new(
        lua: &'a Lua,
        text: &'a [u8],
        pattern: &'a [u8],
        watchdog: &'a Watchdog,
    ) -> Self {
        Self { lua, text, pattern, watchdog, captures: Vec::new(), depth: 0 }
    }

    pub(super) fn count(&self) -> usize {
        self.captures.len()
    }

    pub(super) fn capture_at(&self, index: usize) -> Option<Capture> {
        self.captures.get(index).copied()
    }

    /// Matches the whole pattern at offset `from`.
    pub(super) fn match_at(&mut self, from: usize) -> MatchResult {
        self.captures.clear();
        self.depth = 0;
        self.match_from(from, 0)
    }

    /// Matches the rest of the pattern, starting at `pattern_pos`.
    fn match_from(&mut self, from: usize, pattern_pos: usize) -> MatchResult {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(fail(self.lua, "pattern too complex"));
        }
        let end = self.match_items(from, pattern_pos);
        self.depth -= 1;
        end
    }

    fn match_items(&mut self, mut pos: usize, mut pattern_pos: usize) -> MatchResult {
        loop {
            self.watchdog.spend(1)?;
            let Some(&byte) = self.pattern.get(pattern_pos) else { return Ok(Some(pos)) };
            match (byte, self.pattern.get(pattern_pos + 1)) {
                (b'(', Some(b')')) => {
                    return self.open_capture(Capture::Position(pos), pos, pattern_pos + 2);
                }
                (b'(', _) => return self.open_capture(Capture::Open(pos), pos, pattern_pos + 1),
                (b')', _) => return self.close_capture(pos, pattern_pos + 1),
                (b'$', None) => return Ok((pos == self.text.len()).then_some(pos)),
                (b'%', Some(b'b')) => match self.match_balanced(pos, pattern_pos + 2)? {
                    Some(end) => (pos, pattern_pos) = (end, pattern_pos + 4),
                    None => return Ok(None),
                },
                (b'%', Some(b'f')) => {
                    pattern_pos += 2;
                    if self.pattern.get(pattern_pos) != Some(&b'[') {
                        return Err(fail(self.lua, "missing '[' after '%f' in pattern"));
                    }
                    let end = self.class_end(pattern_pos)?;
                    let before = pos.checked_sub(1).map_or(0, |pos| self.text[pos]);
                    let current = self.text.get(pos).copied().unwrap_or(0);
                    let set = &self.pattern[pattern_pos..end];
                    if is_in_set(before, set) || !is_in_set(current, set) {
                        return Ok(None);
                    }
                    pattern_pos = end;
                }
                (b'%', Some(digit @ b'0'..=b'9')) => match self.match_backreference(pos, *digit)? {
                    Some(end) => (pos, pattern_pos) = (end, pattern_pos + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(pattern_pos)?;
                    let is_match = self.matches_class(pos, pattern_pos, end);
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if is_match && let Some(end) = self.match_from(pos + 1, end + 1)? {
                                return Ok(Some(end));
                            }
                            pattern_pos = end + 1;
                        }
                        Some(b'*') => return self.match_greedy(pos, pattern_pos, end),
                        Some(b'+') if is_match => {
                            return self.match_greedy(pos + 1, pattern_pos, end);
                        }
                        Some(b'-') => return self.match_lazy(pos, pattern_pos, end),
                        Some(b'+') => return Ok(None),
                        _ if is_match => (pos, pattern_pos) = (pos + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// Returns the end of the single-character class that starts at `pattern_pos`.
    fn class_end(&self, pattern_pos: usize) -> Result<usize> {
        let missing = || fail(self.lua, "malformed pattern (missing ']')");
        match self.pattern[pattern_pos] {
            b'%' if pattern_pos + 1 == self.pattern.len() => {
                Err(fail(self.lua, "malformed pattern (ends with '%')"))
            }
            b'%' => Ok(pattern_pos + 2),
            b'[' => {
                let mut pos = pattern_pos + 1;
                if self.pattern.get(pos) == Some(&b'^') {
                    pos += 1;
                }
                // A leading `]` is a member of the set.
                loop {
                    let byte = *self.pattern.get(pos).ok_or_else(missing)?;
                    pos += 1;
                    if byte == b'%' && pos < self.pattern.len() {
                        pos += 1;
                    }
                    if self.pattern.get(pos).ok_or_else(missing)? == &b']' {
                        self.watchdog.spend(pos - pattern_pos)?;
                        return Ok(pos + 1);
                    }
                }
            }
            _ => Ok(pattern_pos + 1),
        }
    }

    /// Returns whether the byte at `pos` matches the class from `pattern_pos` to `end`.
    fn matches_class(&self, pos: usize, pattern_pos: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(pos) else { return false };
        match self.pattern[pattern_pos] {
            b'.' => true,
            b'%' => is_in_class(byte, self.pattern[pattern_pos + 1]),
            b'[' => is_in_set(byte, &self.pattern[pattern_pos..end]),
            other => other == byte,
        }
    }

    fn match_greedy(&mut self, pos: usize, pattern_pos: usize, end: usize) -> MatchResult {
        let mut count = 0;
        while self.matches_class(pos + count, pattern_pos, end) {
            self.watchdog.spend(end - pattern_pos)?;
            count += 1;
        }
        for count in (0..=count).rev() {
            if let Some(end) = self.match_from(pos + count, end + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn match_lazy(&mut self, mut pos: usize, pattern_pos: usize, end: usize) -> MatchResult {
        loop {
            if let Some(end) = self.match_from(pos, end + 1)? {
                return Ok(Some(end));
            }
            if !self.matches_class(pos, pattern_pos, end) {
                return Ok(None);
            }
            self.watchdog.spend(end - pattern_pos)?;
            pos += 1;
        }
    }

    fn open_capture(&mut self, capture: Capture, pos: usize, pattern_pos: usize) -> MatchResult {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(fail(self.lua, "too many captures"));
        }
        let number = self.captures.len();
        self.captures.push(capture);
        let end = self.match_from(pos, pattern_pos)?;
        if end.is_none() {
            self.captures.truncate(number);
        }
        Ok(end)
    }

    fn close_capture(&mut self, pos: usize, pattern_pos: usize) -> MatchResult {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let Some(number) = self.captures.iter().rposition(is_open) else {
            return Err(fail(self.lua, "invalid pattern capture"));
        };
        let Capture::Open(from) = self.captures[number] else { return Ok(None) };
        self.captures[number] = Capture::Text(from, pos);
        let end = self.match_from(pos, pattern_pos)?;
        if end.is_none() {
            self.captures[number] = Capture::Open(from);
        }
        Ok(end)
    }

    /// Matches `%bxy`: a balanced run from `x` to its matching `y`.
    fn match_balanced(&mut self, pos: usize, pattern_pos: usize) -> MatchResult {
        let &[open, close] = self.pattern.get(pattern_pos..pattern_pos + 2).unwrap_or_default()
        else {
            return Err(fail(self.lua, "unbalanced pattern"));
        };
        if self.text.get(pos) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (offset, &byte) in self.text.iter().enumerate().skip(pos + 1) {
            self.watchdog.spend(1)?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(offset + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches a backreference, `%1` to `%9`.
    fn match_backreference(&mut self, pos: usize, digit: u8) -> MatchResult {
        let number = usize::from(digit).checked_sub(usize::from(b'1'));
        match number.and_then(|number| self.capture_at(number)) {
            Some(Capture::Text(from, end)) => {
                let captured = &self.text[from..end];
                self.watchdog.spend(captured.len() / BYTES_PER_FUEL)?;
                Ok(self.text[pos..].starts_with(captured).then_some(pos + captured.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(fail(self.lua, "invalid capture index")),
        }
    }
}

/// Returns whether a byte is in a class such as `%a`. An upper-case letter negates the class.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 11,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

/// Returns whether a byte is in a set. `set` includes the brackets.
fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let inner = &set[1..set.len() - 1];
    let (is_negated, mut inner) = match inner.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, inner),
    };
    while let Some((&first, rest)) = inner.split_first() {
        let (is_in, consumed) = match (first, rest) {
            (b'%', [class, ..]) => (is_in_class(byte, *class), 2),
            (from, [b'-', to, ..]) => ((from..=*to).contains(&byte), 3),
            (literal, _) => (literal == byte, 1),
        };
        if is_in {
            return !is_negated;
        }
        inner = &inner[consumed..];
    }
    is_negated
}
