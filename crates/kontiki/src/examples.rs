//! Test support for checking that the examples in the help text work.

use std::fs;
use std::path::Path;

use clap::{CommandFactory, Parser};

use crate::cli::Cli;

/// Returns every `kontiki` example in the help text, as printed and as parsed. Files that the
/// examples expect in `/etc/kontiki` are created in `dir` instead.
pub(crate) fn examples(dir: &Path) -> Vec<(String, Cli)> {
    for name in ["password", "secret"] {
        fs::write(dir.join(name), format!("a {name}\n")).expect("a file");
    }
    let settings = format!(
        "id = 2\nlisten = \"10.0.0.2:7001\"\nrequirepass-file = \"{0}/password\"\n\
         cluster-secret-file = \"{0}/secret\"\n",
        dir.display()
    );
    fs::write(dir.join("kontiki.toml"), settings).expect("a file");
    let mut lines = Vec::new();
    collect(&Cli::command(), &mut lines);
    let parsed = lines.into_iter().map(|line| {
        let localized = line.replace("/etc/kontiki", &dir.display().to_string());
        let words = localized.split_whitespace().take_while(|word| *word != "&");
        let cli = Cli::try_parse_from(words.map(|word| word.trim_matches('\'')));
        let cli = cli.unwrap_or_else(|error| panic!("{line}: {error}"));
        (line, cli)
    });
    parsed.collect()
}

fn collect(command: &clap::Command, lines: &mut Vec<String>) {
    let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples = help.lines().map(str::trim).filter(|line| line.starts_with("kontiki "));
    lines.extend(examples.map(str::to_owned));
    command.get_subcommands().for_each(|command| collect(command, lines));
}

#[test]
fn all_examples_parse() {
    let dir = tempfile::tempdir().expect("create temp dir");
    assert!(examples(dir.path()).len() > 15);
}
