//! Failure detection for every stage of a shell pipeline.
//!
//! A shell reports only the status of a pipeline's last stage, so the other stages are wrapped in a
//! guard that ends the whole command if they fail. Two failures are excused: status 1 of `grep`, and
//! any failure after the stage's reader has closed the pipe.
//!
//! `pipefail` cannot do this. It changes control flow before a status can be excused, so
//! `yes | head >a && cat a` would skip `cat`. And Python reports a closed pipe with status 1, like a
//! crash.

use std::ops::Range;

use kontiki_types::IndirectSort;

/// The guard. It probes the pipe by writing to it, which succeeds only if the task fails anyway.
/// It passes `$?` on to its stage. `$$` cannot be reused, since it is also the process group's id.
const PRELUDE: &str = "trap 'exit 1' USR1; \
    kontiki_check() { if [ $1 != 0 ] && (echo) 2>/dev/null; then \
    echo \"a stage of the pipeline ended with status $1\" >&2; \
    echo 'hint: if that is no error, write { STAGE || true; } | ...' >&2; kill -s USR1 $$; fi; }; \
    kontiki_guard() { set -- $?; trap 'kontiki_check $?' EXIT; return $1; }; ";

/// The text before and after a stage that writes to a pipe.
const GUARD: [&str; 2] = [" ( kontiki_guard && :; ( ", " ) ) "];

/// The text before and after a `grep` whose status is that of a stage or of the command.
const EXCUSE: [&str; 2] = [" { ( ", " ) || [ $? = 1 ]; } "];

/// The programs that exit with 1 if no line matches.
const GREPS: [&str; 11] = [
    "grep", "egrep", "fgrep", "zgrep", "zegrep", "zfgrep", "bzgrep", "xzgrep", "zstdgrep", "rg",
    "ag",
];

/// The programs that exit with the status of the program that they run.
const LAUNCHERS: [&str; 8] =
    ["busybox", "command", "env", "exec", "nice", "stdbuf", "time", "timeout"];

/// The deepest nesting that is parsed.
const DEPTH_MAX: usize = 200;

/// Returns a script that runs `command`, and fails if any stage of a pipeline does. A command with
/// unbalanced syntax is left to the shell.
pub(super) fn guard(command: &str) -> String {
    let mut parser = PipelineParser { text: command, ..PipelineParser::default() };
    let (greps, end) = parser.list();
    if !end.is_empty() || parser.is_invalid {
        return command.to_owned();
    }
    greps.into_iter().for_each(|grep| parser.wrap(grep, EXCUSE));
    parser.insertions.sort_indirect_by_key(|(position, order, _)| (*position, *order));
    let has_guard = parser.insertions.iter().any(|(.., text)| GUARD.contains(text));
    let (mut script, mut copied) = (if has_guard { PRELUDE } else { "" }.to_owned(), 0);
    for (position, _, text) in parser.insertions {
        script.extend([command.get(copied..position).unwrap_or_default(), text]);
        copied = position;
    }
    script + command.get(copied..).unwrap_or_default()
}

/// A parser of as much POSIX shell syntax as it takes to delimit commands.
#[derive(Default)]
struct PipelineParser<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    is_invalid: bool,
    /// The delimiters of the here-documents that start on the next line.
    here_documents: Vec<String>,
    /// Each text to insert, with its position and its order at that position.
    insertions: Vec<(usize, isize, &'static str)>,
}

/// The pipeline stage that is being parsed.
#[derive(Default)]
struct PipelineStage {
    range: Option<Range<usize>>,
    is_compound: bool,
    /// Whether the program is a `grep`, once it is known.
    is_grep: Option<bool>,
    /// Whether the program is one of [`LAUNCHERS`], so that any later word may be the `grep`.
    has_launcher: bool,
    /// Whether the next word is the target of a redirection.
    is_redirecting: bool,
}

impl PipelineStage {
    fn add_word(&mut self, word: &str) {
        let is_target = std::mem::replace(&mut self.is_redirecting, word.ends_with(['<', '>']));
        let program = word.trim_matches(['\'', '"', '\\']).rsplit('/').next().unwrap_or_default();
        self.has_launcher |= !is_target && LAUNCHERS.contains(&program);
        let is_grep = GREPS.contains(&program);
        if !is_target && !word.contains(['=', '<', '>']) && (is_grep || !self.has_launcher) {
            self.is_grep.get_or_insert(is_grep);
        }
    }
}

impl<'a> PipelineParser<'a> {
    /// Wraps a range, outside any earlier wrappers.
    fn wrap(&mut self, range: Range<usize>, [before, after]: [&'static str; 2]) {
        let order = self.insertions.len().cast_signed();
        self.insertions.extend([(range.start, -order, before), (range.end, order, after)]);
    }

    /// Parses commands up to a closing token or the end. Returns the `grep` commands that may
    /// determine the list's status, and that token.
    fn list(&mut self) -> (Vec<Range<usize>>, &'a str) {
        let (mut greps, mut of_branches) = (Vec::new(), Vec::new());
        // `is_tested` is set if the status is negated, or belongs to a function's callers.
        let (mut stage, mut is_tested) = (PipelineStage::default(), false);
        loop {
            let (start, token) = self.token();
            let is_first = stage.range.is_none();
            let is_operator =
                matches!(token, "|" | "&&" | "||" | "&" | ";" | ";;" | "\n" | ")" | "");
            let is_keyword = (is_first || stage.is_compound)
                && matches!(token, "then" | "do" | "else" | "elif" | "}" | "fi" | "done" | "esac");
            if !is_operator && !is_keyword {
                match token {
                    "!" if is_first => {
                        is_tested = true;
                        continue;
                    }
                    "(" if !is_first => {
                        self.is_invalid |= self.token().1 != ")";
                        (stage, is_tested) = (PipelineStage::default(), true);
                        continue;
                    }
                    "(" | "{" | "if" | "while" | "until" | "for" | "case" | "[[" if is_first => {
                        greps = self.compound(token);
                        (stage.is_compound, stage.is_grep) = (true, Some(false));
                    }
                    _ => stage.add_word(token),
                }
                stage.range.get_or_insert(start..start).end = self.at;
                continue;
            }
            let PipelineStage { range, is_compound, is_grep, .. } = std::mem::take(&mut stage);
            if let Some(range) = range {
                if !is_compound {
                    greps = is_grep.filter(|is| *is).map(|_| range.clone()).into_iter().collect();
                }
                if token == "|" {
                    greps.drain(..).for_each(|grep| self.wrap(grep, EXCUSE));
                    self.wrap(range, GUARD);
                } else if std::mem::take(&mut is_tested) {
                    greps.clear();
                }
            }
            match token {
                "&&" | "||" | "&" | "then" | "do" => greps.clear(),
                "else" | "elif" | ";;" => of_branches.append(&mut greps),
                _ => {}
            }
            if matches!(token, ")" | "" | "}" | "fi" | "done" | "esac") {
                return ([of_branches, greps].concat(), token);
            }
            if token == ";;" && !self.skip_patterns() {
                return (of_branches, "esac");
            }
        }
    }

    /// Parses the rest of a compound command or substitution, and returns like [`Self::list`].
    fn compound(&mut self, opening: &str) -> Vec<Range<usize>> {
        match opening {
            "[[" => {
                while !matches!(self.token().1, "]]" | "") {}
                return Vec::new();
            }
            // The variable may be named like a keyword.
            "for" => drop(self.token()),
            "case" => {
                self.token();
                while self.token().1 == "\n" {}
                if !self.skip_patterns() {
                    return Vec::new();
                }
            }
            _ => {}
        }
        let greps = self.nested(|parser| {
            let (greps, closing) = parser.list();
            parser.is_invalid |= closing.is_empty();
            greps
        });
        greps.unwrap_or_default()
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.is_invalid |= self.depth == DEPTH_MAX;
        self.depth += 1;
        let parsed = (!self.is_invalid).then(|| parse(self));
        self.depth -= 1;
        parsed
    }

    /// Skips the patterns of a `case` branch. Returns false at `esac`.
    fn skip_patterns(&mut self) -> bool {
        loop {
            match self.token().1 {
                ")" => return true,
                "esac" | "" => return false,
                _ => {}
            }
        }
    }

    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    fn skip_until(&mut self, end: u8) {
        self.at += memchr::memchr(end, self.rest()).unwrap_or(self.rest().len());
    }

    /// Returns the next operator or word with its position. It is empty at the end.
    fn token(&mut self) -> (usize, &'a str) {
        loop {
            match self.rest() {
                [b' ' | b'\t', ..] => self.at += 1,
                [b'\\', b'\n', ..] => self.at += 2,
                [b'#', ..] => self.skip_until(b'\n'),
                _ => break,
            }
        }
        let start = self.at;
        match self.rest() {
            [b'\n', ..] => {
                self.at += 1;
                self.skip_here_documents();
                return (start, "\n");
            }
            [b'&', b'&', ..] | [b'|', b'|', ..] | [b';', b';', ..] => self.at += 2,
            [b'&', b'>', ..] => self.word(b" \t\n|&;()", false),
            [b'|' | b'&' | b';' | b'(' | b')', ..] => self.at += 1,
            _ => self.word(b" \t\n|&;()", false),
        }
        self.is_invalid |= self.at > self.text.len();
        (start, self.text.get(start..self.at).unwrap_or_default())
    }

    fn skip_here_documents(&mut self) {
        for delimiter in std::mem::take(&mut self.here_documents) {
            for line in self.rest().split_inclusive(|byte| *byte == b'\n') {
                self.at += line.len();
                if line.trim_ascii() == delimiter.as_bytes() {
                    break;
                }
            }
        }
    }

    /// Advances to the first of `ends` that is outside quotes and substitutions.
    fn word(&mut self, ends: &[u8], is_quoted: bool) {
        loop {
            match self.rest() {
                [] => return,
                [b'\\', ..] => self.at += 2,
                [b'&', b'>', ..] | [b'<' | b'>', b'&' | b'|', ..] if !is_quoted => self.at += 2,
                [byte, ..] if ends.contains(byte) => return,
                [b'$', b'(', b'(', ..] => self.enclosed(2, b")", true),
                [b'(', ..] if ends == b")" => self.enclosed(1, b")", true),
                [first @ (b'$' | b'<' | b'>'), b'(', ..] if *first == b'$' || !is_quoted => {
                    self.at += 2;
                    self.compound("(");
                }
                [b'$', b'{', ..] => self.enclosed(2, b"}", is_quoted),
                [b'`', ..] => {
                    self.at += 1;
                    while let [byte, ..] = self.rest()
                        && *byte != b'`'
                    {
                        self.at += 1 + usize::from(*byte == b'\\');
                    }
                    self.at += 1;
                }
                [b'"', ..] => self.enclosed(1, b"\"", true),
                [b'\'', ..] if !is_quoted => {
                    self.at += 1;
                    self.skip_until(b'\'');
                    self.at += 1;
                }
                [b'<', b'<', b'<', ..] => self.at += 3,
                [b'<', b'<', rest @ ..] if !is_quoted => {
                    self.at += 2 + usize::from(rest.starts_with(b"-"));
                    let delimiter = self.nested(|parser| parser.token().1).unwrap_or_default();
                    self.here_documents.push(delimiter.replace(['\'', '"', '\\'], ""));
                }
                _ => self.at += 1,
            }
        }
    }

    /// Skips an opening of `length` bytes, and everything up to and including `end`.
    fn enclosed(&mut self, length: usize, end: &[u8], is_quoted: bool) {
        self.at += length;
        self.nested(|parser| parser.word(end, is_quoted));
        self.at += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use proptest::prelude::*;

    use super::*;

    /// Runs a script in the shells that serve as `/bin/sh`.
    fn run(script: &str) -> impl Iterator<Item = Output> {
        [&["/bin/sh", "-c"][..], &["bash", "--posix", "-c"]].into_iter().map(move |shell| {
            let dir = tempfile::tempdir().unwrap();
            Command::new(shell[0]).args(&shell[1..]).arg(script).current_dir(&dir).output().unwrap()
        })
    }

    #[test]
    fn crash_in_any_stage_fails_with_its_stderr() {
        for command in [
            "crash | grep row",
            "crash|sort",
            "crash grep | sort",
            "echo a | crash | sort | cat",
            "crash >rows && grep row rows",
            "crash | grep row || true",
            "crash | sort >rows; cat rows",
            "crash |\n sort # comment",
            "(crash | sort) | cat",
            "{ crash || exit 1; echo more; } | cat",
            "set -e; { crash; echo more; } | cat",
            "for a in 1; do A=1 crash | cat; done",
            "echo \"$(crash | sort)\"",
            "f() { crash | cat; }; f",
            "crash | cat >a & wait",
            "case a in a|b) crash | cat;; esac",
            "(echo traceback >&2; exec sh -c 'kill -9 $$') | cat",
            "echo traceback >&2; grep a absent | cat",
            "echo traceback >&2; echo a | grep a absent",
        ] {
            let script =
                format!("crash() {{ echo row; echo traceback >&2; return 1; }}; {command}");
            for output in run(&guard(&script)) {
                let stderr = String::from_utf8_lossy(&output.stderr);
                assert!(!output.status.success() && stderr.contains("traceback"), "{command}");
            }
        }
    }

    #[test]
    fn other_commands_succeed_with_the_output_of_a_plain_shell() {
        for command in [
            "echo a | grep b",
            "echo a | exec timeout 60 grep b | < /dev/null 'grep' a | cat",
            "echo a | LC_ALL=C /usr/bin/../bin/env grep 'a|b' | wc -l;\n",
            "echo a | grep b | sort >f && echo next",
            "echo a | (cat; grep b) | wc -l",
            "echo a | while read l; do echo $l | grep b; done | wc -l",
            "if true; then echo a | grep b; else false; fi",
            "yes | head -1 >f && cat f",
            "(trap '' PIPE; yes; exit 1) | head -1 | cat",
            "echo a | grep b || echo $?",
            "if (echo a | grep -q b); then echo yes; else echo no; fi | cat",
            "f() { grep -q b; }; echo a | f || echo no",
            "! echo a | grep b",
            "false; echo $? | cat",
            "{ false || true; } | cat",
            "echo 'a\\tb' \"|\" \\| ${A:-|} $((1|(2<<1))) `echo \\`echo a\\` | cat` ä | cat",
            "cat <<-'E' | sort\n\tb | '\n\ta\n\tE\necho c | cat",
            "case b in\n(a|b) echo a | cat\nesac | cat; case a in esac",
            "echo a >|f 2>&1 | cat; echo a#b \\\n | cat # a | '",
            "echo \"$(echo \")\" | cat)'\" $(echo a|cat) done | cat",
            "set -eu; for done in 1; do { (echo $done) } | cat; done",
        ] {
            for (guarded, plain) in run(&guard(command)).zip(run(command)) {
                assert!(guarded.status.success(), "{command}: {guarded:?}");
                assert_eq!(guarded.stdout, plain.stdout, "{command}");
            }
        }
    }

    #[test]
    fn simple_and_unbalanced_commands_are_unchanged() {
        for command in ["python3 grep.py", "echo 'a | b", "(a | b", "a | b)", &"$(\"".repeat(9999)]
        {
            assert_eq!(guard(command), command);
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed(command in "(case |in |esac|grep|<<|[ä$(){}|&;'\"`\\\\#<>\n ]){0,24}") {
            prop_assert!(guard(&command).len() >= command.len());
        }
    }
}
