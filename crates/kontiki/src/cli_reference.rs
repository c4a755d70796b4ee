//! The generator of `docs/reference/cli.md`, and the test that keeps that page current.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use clap::{Arg, Command, CommandFactory};

use crate::cli::Cli;

const INTRODUCTION: &str = "\
# Command line

This page is generated from `kontiki --help`, which also shows examples. Commands print data to stdout and logs to stderr.
`kontiki node` and `kontiki config` also accept every [setting](settings.md) as a flag.
";

/// Appends a section for `command`, and one for each of its subcommands.
fn describe(command: &Command, path: &str, page: &mut String) {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let _ = write!(page, "\n## `{path}`\n\n{about}.\n");
    // Settings have a page of their own.
    let is_setting = |argument: &Arg| {
        argument.get_help_heading().is_some() && ["kontiki node", "kontiki config"].contains(&path)
    };
    let visible = command.get_arguments().filter(|item| !item.is_hide_set() && !is_setting(item));
    let rows: String = visible.map(row).collect();
    if !rows.is_empty() {
        let _ = write!(page, "\n| argument | meaning |\n|---|---|\n{rows}");
    }
    for subcommand in command.get_subcommands().filter(|item| !item.is_hide_set()) {
        describe(subcommand, &format!("{path} {}", subcommand.get_name()), page);
    }
}

fn row(argument: &Arg) -> String {
    let flag = argument.get_long().map(|long| format!("--{long}"));
    let values = argument.get_value_names().filter(|_| argument.get_action().takes_values());
    let words = flag.into_iter().chain(values.into_iter().flatten().map(ToString::to_string));
    let mut help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    if let [default] = argument.get_default_values() {
        let _ = write!(help, " (default: {})", default.to_string_lossy());
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(help, " (or `{}`)", variable.to_string_lossy());
    }
    let name = words.collect::<Vec<_>>().join(" ");
    format!("| `{name}` | {} |\n", help.replace('\n', " ").replace('|', "\\|"))
}

#[test]
fn cli_is_documented() {
    let mut page = INTRODUCTION.to_owned();
    describe(&Cli::command(), "kontiki", &mut page);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    if std::env::var_os("KONTIKI_REWRITE").is_some() {
        fs::write(&path, &page).expect("writable");
    }
    assert!(
        fs::read_to_string(&path).unwrap_or_default() == page,
        "cli.md is out of date\nhint: KONTIKI_REWRITE=1 cargo test -p kontiki documented"
    );
}
