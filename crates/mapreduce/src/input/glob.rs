//! Glob patterns over bytes: `*`, `?`, `[a-z]`, `[!a-z]`, and `**` for any number of directories.
//!
//! Matches keep the pattern's spelling, so `./a*` yields `./ab`. A leading dot only matches a
//! literal dot in the pattern.
//!
//! The `glob` crate matches single names. Its directory walk does not fit: it skips names that are
//! not UTF-8, drops a leading `./`, and follows symbolic links under `**`.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;

use glob::Pattern;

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
    // One character per byte, since the crate takes only text.
    let latin1 = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<Vec<char>>();
    let mut pattern = latin1(pattern);
    // The crate rejects two things that a shell accepts: repeated stars, and an unclosed bracket,
    // which is a literal.
    pattern.dedup_by(|a, b| *a == '*' && *b == '*');
    let compiled = Pattern::new(&String::from_iter(&pattern)).or_else(|unclosed| {
        let (valid, rest) = pattern.split_at(unclosed.pos);
        let text = String::from_iter(valid) + &String::from_iter(rest).replace('[', "[[]");
        Pattern::new(&text)
    });
    compiled.is_ok_and(|pattern| pattern.matches(&String::from_iter(latin1(name))))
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
