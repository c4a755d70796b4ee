//! Glob patterns over bytes: `*`, `?`, `[a-z]`, `[!a-z]`, and `**` for any number of directories.
//!
//! Matches keep the pattern's spelling, so `./a*` yields `./ab`. A leading dot only matches a
//! literal dot in the pattern.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;

use super::path_of;

/// Returns whether `pattern` contains a wildcard.
pub(super) fn is_pattern(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| matches!(byte, b'*' | b'?' | b'['))
}

/// Returns all matching paths, in byte order and without duplicates.
///
/// # Errors
/// Fails if a directory cannot be read.
pub fn expand(pattern: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let mut paths = Vec::new();
    let (root, rest): (&[u8], &[u8]) = match pattern {
        [b'/', rest @ ..] => (b"/", rest),
        _ => (b"", pattern),
    };
    let parts: Vec<&[u8]> = rest.split(|byte| *byte == b'/').collect();
    descend(root.to_vec(), &parts, &mut paths)?;
    paths.sort_unstable();
    paths.dedup();
    Ok(paths)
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
            if fs::symlink_metadata(path_of(&child)).is_ok_and(|metadata| metadata.is_dir()) {
                descend(child, parts, paths)?;
            }
        }
        return Ok(());
    }
    if !is_pattern(part) {
        let child =
            if part.is_empty() && rest.is_empty() { prefix } else { join_path(&prefix, part) };
        return descend(child, rest, paths);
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

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Matches path components against pattern components. `**` matches any number of them.
pub(super) fn path_matches(pattern: &[&[u8]], parts: &[&[u8]]) -> bool {
    match (pattern.split_first(), parts.split_first()) {
        (None, None) => true,
        (Some((first, rest)), _) if *first == b"**" => {
            // `**` does not descend into hidden directories.
            let enter = parts.split_first().filter(|(part, _)| !part.starts_with(b"."));
            path_matches(rest, parts)
                || enter.is_some_and(|(_, remaining)| path_matches(pattern, remaining))
        }
        (Some((first, rest)), Some((part, remaining))) => {
            matches(first, part) && path_matches(rest, remaining)
        }
        _ => false,
    }
}

/// Matches a single path component against a pattern.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    if name.starts_with(b".") && !pattern.starts_with(b".") {
        return false;
    }
    // On a mismatch, backtrack to the last star and let it consume one more byte. Earlier stars
    // never need to be revisited.
    let (mut pattern_pos, mut name_pos) = (0, 0);
    let mut last_star: Option<(usize, usize)> = None;
    loop {
        let rest = pattern.get(pattern_pos..).unwrap_or_default();
        let next = name.get(name_pos).copied();
        if let Some(b'*') = rest.first() {
            last_star = Some((pattern_pos + 1, name_pos));
            pattern_pos += 1;
            continue;
        }
        if let Some(length) = next.and_then(|byte| match_element(rest, byte)) {
            pattern_pos += length;
            name_pos += 1;
            continue;
        }
        if rest.is_empty() && next.is_none() {
            return true;
        }
        match last_star {
            Some((after_star, consumed)) if consumed < name.len() => {
                last_star = Some((after_star, consumed + 1));
                (pattern_pos, name_pos) = (after_star, consumed + 1);
            }
            _ => return false,
        }
    }
}

/// Returns the length of the pattern's first element if it matches `byte`. Does not handle stars.
fn match_element(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern.first()? {
        b'?' => Some(1),
        b'[' => match parse_set(pattern) {
            Some((inner, length)) => in_set(inner, byte).then_some(length),
            // An unclosed bracket is a literal.
            None => (byte == b'[').then_some(1),
        },
        first => (*first == byte).then_some(1),
    }
}

/// Parses a bracket expression into its content and its length including the brackets. The content
/// may start with `]`.
fn parse_set(pattern: &[u8]) -> Option<(&[u8], usize)> {
    let skip = if pattern.get(1) == Some(&b'!') { 3 } else { 2 };
    let end = skip + pattern.get(skip..)?.iter().position(|byte| *byte == b']')?;
    Some((pattern.get(1..end)?, end + 1))
}

fn in_set(inner: &[u8], byte: u8) -> bool {
    let (negated, mut rest) = match inner {
        [b'!', rest @ ..] => (true, rest),
        _ => (false, inner),
    };
    let mut is_match = false;
    while let [first, after @ ..] = rest {
        if let [b'-', last, after @ ..] = after {
            is_match |= (*first..=*last).contains(&byte);
            rest = after;
        } else {
            is_match |= *first == byte;
            rest = after;
        }
    }
    is_match != negated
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
            (".*", ".hidden"),
            ("**", "a"),
            ("*", "\u{e4}"),
        ];
        for (pattern, name) in matching {
            assert!(matches(pattern.as_bytes(), name.as_bytes()), "{pattern} {name}");
        }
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
