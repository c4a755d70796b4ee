//! File names in the messages of `mr run`.

use std::fs;
use std::process::Command;

use super::kontiki;
use crate::support::{run, temp_dir};

#[test]
fn names_are_escaped_in_errors_and_quoted_in_hints() {
    let (_root, dir) = temp_dir();
    let name = "a\x1b[31m\nb";
    let [text, corrupt, pattern] = [".txt", ".gz", "*.none"].map(|end| format!("{name}{end}"));
    fs::write(dir.join(&text), "word\n").expect("a file");
    fs::write(dir.join(&corrupt), b"\x1f\x8bcorrupt").expect("a file");
    for (job, input, output, expected) in [
        (&["wc"][..], &text, "it's out", r"`kontiki mr cat 'it'\''s out'`"),
        (&["wc"], &text, name, r"`kontiki mr cat $'a\x1b[31m\x0ab'`"),
        (&["wc"], &text, name, r"the output a\x1b[31m\x0ab is not empty"),
        (&["wc"], &pattern, "out", r"nothing matches a\x1b[31m\x0ab*.none"),
        (&["wc"], &corrupt, "out", r"cannot read a\x1b[31m\x0ab.gz"),
        (&["--mapper", "false", "--reduces", "0"], &text, "failed", r"near a\x1b[31m\x0ab.txt"),
    ] {
        let mut command = Command::new(kontiki());
        command.args(["mr", "run", "--input", input, "--output", output]).args(job);
        let (_, printed) = run(command.current_dir(&dir)).expect("a binary");
        assert!(printed.contains(expected) && !printed.contains('\x1b'), "{printed:?}");
    }
}
