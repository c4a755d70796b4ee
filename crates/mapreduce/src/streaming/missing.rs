//! Diagnosis of a command that failed because its script is not on the worker.

use std::path::Path;

use kontiki_platform::names::FileName;

/// The phrases, in lower case, with which shells and interpreters report a missing script.
const NOT_FOUND: [&str; 5] =
    ["no such file", "not found", "cannot find", "can't open", "could not open"];

/// Returns a hint at `--files` if `stderr` reports a missing Python module, or a word of `command`
/// that is not a file in its working directory `dir`.
pub(super) fn hint(command: &str, stderr: &str, dir: &Path) -> Option<String> {
    stderr.lines().find_map(|line| {
        if let Some((_, module)) = line.split_once("No module named ") {
            return Some(format!(
                "ship the module {module} with --files, or install it on every worker"
            ));
        }
        let lower_case = line.to_lowercase();
        let phrase = NOT_FOUND.iter().find(|phrase| lower_case.contains(*phrase));
        let path = phrase.and_then(|_| missing_path(command, line, dir))?;
        let name = path.file_name()?.escaped();
        Some(format!(
            "`{}` is missing on the worker: ship it with --files and call it `{name}`, or install \
             it on every worker",
            path.escaped()
        ))
    })
}

/// Returns the word of `command` that the error `line` is about.
fn missing_path<'a>(command: &'a str, line: &str, dir: &Path) -> Option<&'a Path> {
    // Skip the interpreter's own name: it is a prefix of the line, or else precedes the script in
    // the command.
    let prefixed = line.split_once(": ").filter(|(program, _)| !program.contains(' '));
    let message = prefixed.map_or(line, |(_, message)| message);
    let is_reported = |path: &&Path| paths(message).any(|it| it.file_name() == path.file_name());
    paths(command).rfind(is_reported).filter(|path| !dir.join(path).exists())
}

/// Splits `text` into the words that could be paths.
fn paths(text: &str) -> impl DoubleEndedIterator<Item = &Path> {
    let words = text.split(|c: char| c.is_whitespace() || "'\"`:;|&<>()[]".contains(c));
    words.filter(|word| word.contains(char::is_alphabetic)).map(Path::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_missing_script() {
        let dir = tempfile::tempdir().unwrap();
        for (command, stderr, expected) in [
            ("python3 map.py 2", "python3: can't open file '/w/map.py': [Errno 2]", "`map.py` is"),
            ("'./map.py' | sort", "/bin/sh: 1: ./map.py: not found", "`./map.py` is"),
            ("sh bin/m", "sh: 0: cannot open bin/m: No such file", "call it `m`"),
            ("perl m.pl", "Can't open perl script \"m.pl\": No such file", "`m.pl` is"),
            ("node m.js", "throw err;\nError: Cannot find module '/w/m.js'", "`m.js` is"),
            ("ruby m.rb", "/bin/sh: 1: ruby: not found", "`ruby` is"),
            ("python3 m.py", "ModuleNotFoundError: No module named 'stem'", "module 'stem'"),
        ] {
            let hint = hint(command, stderr, dir.path()).expect(command);
            assert!(hint.contains(expected) && hint.contains("--files"), "{hint}");
        }
    }

    #[test]
    fn ignores_other_failures() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("m.py"), "").unwrap();
        for stderr in ["", "python3: user not found", "error: m.py: key not found", "x: python3"] {
            assert_eq!(hint("python3 m.py", stderr, dir.path()), None, "{stderr}");
        }
    }
}
