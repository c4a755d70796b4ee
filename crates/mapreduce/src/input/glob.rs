//! Glob patterns over bytes, as in bash with `globstar` and a UTF-8 locale.
//!
//! Matches keep the pattern's spelling, so `./a*` yields `./ab`. A leading dot only matches a
//! literal dot in the pattern.
//!
//! The `glob` crate does not fit: it skips names that are not UTF-8, and lacks `[^a]`, character
//! classes and escapes.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;

use super::path_of;

/// The most patterns that braces may expand to.
const EXPANSIONS_MAX: usize = 100_000;

/// Returns whether `pattern` contains a wildcard, a brace or an escape.
pub(super) fn is_pattern(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| b"*?[{\\".contains(byte))
}

/// Expands lists such as `{a,b}` and sequences such as `{01..12}`. Other braces are literal.
pub(super) fn expand_braces(pattern: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let (mut expanded, mut pending) = (Vec::new(), vec![pattern.to_vec()]);
    while let Some(pattern) = pending.pop() {
        match first_braces(&pattern) {
            Some(alternatives) => pending.extend(alternatives.into_iter().rev()),
            None => expanded.push(pattern),
        }
        if expanded.len() + pending.len() > EXPANSIONS_MAX {
            return Err(io::Error::other(format!("it expands to over {EXPANSIONS_MAX} names")));
        }
    }
    Ok(expanded)
}

/// Expands the first braces that hold a list or a sequence.
fn first_braces(pattern: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut is_escaped = false;
    let mut unescaped = pattern.iter().enumerate().collect::<Vec<_>>();
    unescaped.retain(|(_, byte)| {
        let is_special = !is_escaped;
        is_escaped = is_special && **byte == b'\\';
        is_special
    });
    let mut openings = unescaped.iter().enumerate().filter(|(_, (_, byte))| **byte == b'{');
    openings.find_map(|(index, &(open, _))| {
        let (mut depth, mut start, mut choices) = (0, open + 1, Vec::new());
        let &(close, _) = unescaped.iter().skip(index).find(|&&(at, byte)| {
            depth += i32::from(*byte == b'{') - i32::from(*byte == b'}');
            if depth == 0 || depth == 1 && *byte == b',' {
                choices.extend(pattern.get(start..at).map(<[u8]>::to_vec));
                start = at + 1;
            }
            depth == 0
        })?;
        if let [only] = &choices[..] {
            choices = sequence(std::str::from_utf8(only).ok()?)?;
        }
        let (before, after) = (pattern.get(..open)?, pattern.get(close + 1..)?);
        Some(choices.iter().map(|choice| [before, choice, after].concat()).collect())
    })
}

/// Expands `FIRST..LAST` or `FIRST..LAST..STEP`, whose ends are numbers or letters.
fn sequence(text: &str) -> Option<Vec<Vec<u8>>> {
    let (first, last) = text.split_once("..")?;
    let (last, step) = last.split_once("..").unwrap_or((last, "1"));
    let letter = |end: &str| end.parse().ok().filter(char::is_ascii_alphabetic).map(u64::from);
    let letters = letter(first).zip(letter(last));
    let (from, to) = letters.or_else(|| first.parse().ok().zip(last.parse().ok()))?;
    let is_padded = [first, last].iter().any(|end| end.len() > 1 && end.starts_with('0'));
    let width = if is_padded { first.len().max(last.len()) } else { 0 };
    let offsets = (0..=from.abs_diff(to)).step_by(step.parse::<usize>().ok()?.max(1));
    let values = offsets.map(|offset| if from < to { from + offset } else { from - offset });
    let format = |value| match letters {
        Some(_) => vec![value as u8],
        None => format!("{value:0width$}").into_bytes(),
    };
    Some(values.take(EXPANSIONS_MAX + 1).map(format).collect())
}

/// Returns all matching paths, in byte order and without duplicates. Braces are literal.
///
/// # Errors
/// Fails if a directory cannot be read.
pub fn expand(pattern: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let mut paths = Vec::new();
    let (root, rest): (&[u8], &[u8]) = match pattern {
        [b'/', rest @ ..] => (b"/", rest),
        _ => (b"", pattern),
    };
    descend(root.to_vec(), &split(rest), &mut paths)?;
    paths.sort_unstable();
    paths.dedup();
    Ok(paths)
}

/// Splits a pattern into components. A final `**` matches files too.
fn split(pattern: &[u8]) -> Vec<&[u8]> {
    let mut parts: Vec<&[u8]> = pattern.split(|byte| *byte == b'/').collect();
    if parts.last().is_some_and(|last| *last == b"**") {
        parts.push(b"*");
    }
    parts
}

fn descend(prefix: Vec<u8>, parts: &[&[u8]], paths: &mut Vec<Vec<u8>>) -> io::Result<()> {
    let Some((part, rest)) = parts.split_first() else {
        if fs::symlink_metadata(path_of(&prefix)).is_ok() {
            paths.push(prefix);
        }
        return Ok(());
    };
    if *part == b"**" {
        // Match zero directories, then recurse into each subdirectory with the same pattern.
        descend(prefix.clone(), rest, paths)?;
        for name in list_names(&prefix)?.into_iter().filter(|name| !name.starts_with(b".")) {
            let child = join_path(&prefix, &name);
            match fs::symlink_metadata(path_of(&child)) {
                Ok(metadata) if metadata.is_dir() => descend(child, parts, paths)?,
                // A link may be the last of the directories, so there are no cycles.
                Ok(metadata) if metadata.is_symlink() => descend(child, rest, paths)?,
                _ => {}
            }
        }
        return Ok(());
    }
    if !is_pattern(part) {
        // An empty last part leaves a slash, which only a directory matches.
        return descend(join_path(&prefix, part), rest, paths);
    }
    for name in list_names(&prefix)?.into_iter().filter(|name| matches(part, name)) {
        descend(join_path(&prefix, &name), rest, paths)?;
    }
    Ok(())
}

fn join_path(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    let mut path = prefix.to_vec();
    if !path.is_empty() && !path.ends_with(b"/") {
        path.push(b'/');
    }
    path.extend_from_slice(name);
    path
}

fn list_names(dir: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let dir = if dir.is_empty() { b"." } else { dir };
    let entries = match fs::read_dir(path_of(dir)) {
        Ok(entries) => entries,
        // A missing path or a non-directory has no entries to match.
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    entries.map(|entry| Ok(entry?.file_name().as_bytes().to_vec())).collect()
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Matches `pattern` against an object's key or one of its prefixes, and returns the rest of the key.
pub(super) fn strip_match<'a>(pattern: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    /// `key` is `None` after its last component.
    fn strip<'a>(parts: &[&[u8]], key: Option<&'a [u8]>) -> Option<&'a [u8]> {
        let (part, rest) = match parts {
            [] => return Some(key.unwrap_or_default()),
            [[]] => return key,
            [part, rest @ ..] => (*part, rest),
        };
        let mut halves = key?.splitn(2, |byte| *byte == b'/');
        let (name, below) = (halves.next()?, halves.next());
        // The longest match leaves the fewest names that could be hidden.
        match part {
            b"**" if name.starts_with(b".") => strip(rest, key),
            b"**" => strip(parts, below).or_else(|| strip(rest, key)),
            _ => matches(part, name).then(|| strip(rest, below))?,
        }
    }
    strip(&split(pattern), Some(key))
}

/// Decodes UTF-8. Each invalid byte becomes a character of a private use plane.
fn characters(bytes: &[u8]) -> Vec<char> {
    let invalid = |byte: &u8| char::from_u32(0x10_ff00 + u32::from(*byte));
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|it| it.valid().chars().chain(it.invalid().iter().filter_map(invalid)))
        .collect()
}

/// Matches a single path component against a pattern.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    if name.starts_with(b".") && !matches!(pattern, [b'.', ..] | [b'\\', b'.', ..]) {
        return false;
    }
    let (pattern, name) = (characters(pattern), characters(name));
    let (mut pattern, mut name) = (&pattern[..], &name[..]);
    // The pattern after the latest star, and the part of the name that the star has not consumed.
    let mut star: Option<(&[char], &[char])> = None;
    loop {
        if let ['*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((rest, name)));
            continue;
        }
        let Some((first, others)) = name.split_first() else { return pattern.is_empty() };
        (pattern, name) = match (match_one(pattern, *first), star) {
            (Some(rest), _) => (rest, others),
            (None, Some((rest, [_, others @ ..]))) => *star.insert((rest, others)),
            (None, _) => return false,
        };
    }
}

/// Matches the start of `pattern` against one character, and returns the rest of the pattern.
fn match_one(pattern: &[char], character: char) -> Option<&[char]> {
    let literal = || literal(pattern).map(|(first, rest)| (first == character, rest));
    let (is_match, rest) = match pattern {
        ['?', rest @ ..] => (true, rest),
        // An unclosed bracket is a literal.
        ['[', rest @ ..] => match_bracket(rest, character).or_else(literal)?,
        _ => literal()?,
    };
    is_match.then_some(rest)
}

/// Splits off a character, which may be escaped.
fn literal(pattern: &[char]) -> Option<(char, &[char])> {
    match pattern {
        ['\\', first, rest @ ..] | [first, rest @ ..] => Some((*first, rest)),
        [] => None,
    }
}

/// Matches a bracket expression, from after its `[`. Returns `None` if it is not closed.
fn match_bracket(pattern: &[char], character: char) -> Option<(bool, &[char])> {
    let (is_negated, mut rest) = match pattern {
        ['!' | '^', rest @ ..] => (true, rest),
        _ => (false, pattern),
    };
    let mut is_member = false;
    loop {
        if let ['[', ':', class @ ..] = rest
            && let Some(end) = class.windows(2).position(|pair| pair == [':', ']'])
        {
            is_member |= is_in_class(&String::from_iter(class.get(..end)?), character);
            rest = class.get(end + 2..)?;
        } else {
            let (low, after) = literal(rest)?;
            let (high, after) = match after {
                ['-', high @ ..] if high.first() != Some(&']') => literal(high)?,
                _ => (low, after),
            };
            is_member |= (low..=high).contains(&character);
            rest = after;
        }
        if let [']', after @ ..] = rest {
            return Some((is_member != is_negated, after));
        }
    }
}

fn is_in_class(class: &str, character: char) -> bool {
    let is_graphic = !character.is_control() && !character.is_whitespace();
    match class {
        "alnum" => character.is_alphanumeric(),
        "alpha" => character.is_alphabetic(),
        "ascii" => character.is_ascii(),
        "blank" => matches!(character, ' ' | '\t'),
        "cntrl" => character.is_control(),
        "digit" => character.is_ascii_digit(),
        "graph" => is_graphic,
        "lower" => character.is_lowercase(),
        "print" => !character.is_control(),
        "punct" => is_graphic && !character.is_alphanumeric(),
        "space" => character.is_whitespace(),
        "upper" => character.is_uppercase(),
        "word" => character.is_alphanumeric() || character == '_',
        "xdigit" => character.is_ascii_hexdigit(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_like_a_shell() {
        let matching = [
            ("*", "a"),
            ("*.txt", "a.txt"),
            ("pg-*.txt", "pg-.txt"),
            ("a*b*c", "axxbyybzc"),
            ("?", "x"),
            ("[a-c]x", "bx"),
            ("[!a-c]x", "dx"),
            ("[]]", "]"),
            ("[x", "[x"),
            ("[ab][*[", "a[x["),
            ("a**b", "axb"),
            (".*", ".hidden"),
            ("**", "a"),
            ("*", "\u{e4}"),
        ];
        for (pattern, name) in matching {
            assert!(matches(pattern.as_bytes(), name.as_bytes()), "{pattern} {name}");
        }
        assert!(matches(b"\xff?", b"\xff\xfe"));
        let non_matching = [
            ("*", ".hidden"),
            ("?", ""),
            ("?", "ab"),
            ("[a-c]", "d"),
            ("[!a-c]", "a"),
            ("a*b", "a"),
            ("a", "A"),
        ];
        for (pattern, name) in non_matching {
            assert!(!matches(pattern.as_bytes(), name.as_bytes()), "{pattern} {name}");
        }
    }

    #[test]
    fn matches_keep_pattern_spelling() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap();
        for name in ["a/x.txt", "a/y.txt", "b/x.txt", "b/c/x.txt", "b/.x.txt"] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let check = |pattern: &str, expected: &[&str]| {
            let paths = expand(format!("{root}/{pattern}").as_bytes()).unwrap();
            let expected: Vec<Vec<u8>> =
                expected.iter().map(|name| format!("{root}/{name}").into_bytes()).collect();
            assert_eq!(paths, expected, "{pattern}");
        };
        check("a/*.txt", &["a/x.txt", "a/y.txt"]);
        check("./a/[x]*", &["./a/x.txt"]);
        check("*/x.txt", &["a/x.txt", "b/x.txt"]);
        check("**/x.txt", &["a/x.txt", "b/c/x.txt", "b/x.txt"]);
        check("a/../b/*.txt", &["a/../b/x.txt"]);
        check("none/*.txt", &[]);
        check("a/x.txt/*", &[]);
    }
}
