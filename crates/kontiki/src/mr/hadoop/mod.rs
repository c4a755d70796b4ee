//! Hadoop command-line compatibility: `hadoop fs`, `hadoop jar hadoop-streaming.jar` and
//! `hadoop version`.

mod command_line;
mod files;
mod job;
mod paths;
mod report;
mod settings;

use std::ffi::OsString;
use std::fmt;
use std::path::Path;

use anyhow::{Result, bail};
use clap::Args;

/// The Hadoop release whose commands, formats and names are emulated.
const VERSION: &str = "3.3.6";

#[derive(Args, Debug)]
#[command(
    disable_help_flag = true,
    after_help = "Example:\n  kontiki mr streaming -files map.py -input books -output counts -mapper map.py \
                  -reducer aggregate"
)]
pub(super) struct StreamingLineArgs {
    /// The arguments of `hadoop jar hadoop-streaming.jar`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTION")]
    options: Vec<OsString>,
}

#[derive(Args, Debug)]
#[command(disable_help_flag = true, after_help = "Example:\n  kontiki mr hadoop fs -ls /user")]
pub(super) struct HadoopArgs {
    /// The arguments of `hadoop`: fs, jar or version, followed by their own arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "WORD")]
    words: Vec<OsString>,
}

/// An error that has already been reported on stderr.
#[derive(Debug)]
pub(crate) struct AlreadyReported;

impl fmt::Display for AlreadyReported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("command failed")
    }
}

impl std::error::Error for AlreadyReported {}

/// Returns the process arguments. If the binary was invoked as `hadoop`, rewrites them to
/// `kontiki mr hadoop`.
pub(crate) fn arguments() -> Vec<OsString> {
    let mut arguments = crate::secrets::ARGUMENTS.clone();
    let program = arguments.first().and_then(|program| Path::new(program).file_name());
    if program.is_some_and(|program| program == "hadoop") {
        arguments.splice(..1, ["kontiki", "mr", "hadoop"].map(OsString::from));
    }
    arguments
}

fn to_strings(words: &[OsString]) -> Result<Vec<String>> {
    let text = |word: &OsString| match word.to_str() {
        Some(word) => Ok(word.to_owned()),
        None => bail!("{} is not UTF-8", word.display()),
    };
    words.iter().map(text).collect()
}

/// Runs `mr streaming`.
pub(super) fn streaming(args: &StreamingLineArgs) -> Result<()> {
    job::run(&to_strings(&args.options)?)
}

/// Runs `mr hadoop`.
pub(super) fn run(args: &HadoopArgs) -> Result<()> {
    let words = to_strings(&args.words)?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["version" | "-version" | "--version", ..] => {
            println!("Hadoop {VERSION}");
            println!("These are its commands as kontiki {} runs them.", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
        ["fs" | "dfs", rest @ ..] => files::run(rest),
        ["jar", jar, rest @ ..] if jar.rsplit('/').next().unwrap_or(jar).contains("streaming") => {
            let rest: Vec<String> = rest.iter().map(|word| (*word).to_owned()).collect();
            job::run(&rest)
        }
        ["jar", jar, ..] => {
            // mrjob matches on this line.
            report::log("ERROR", "util.RunJar", &format!("Not a valid JAR: {jar}"));
            bail!("{jar} is not hadoop-streaming.jar: Java programs cannot be run")
        }
        [] | ["-help" | "--help" | "-h" | "help", ..] => {
            println!(
                "Usage: kontiki mr hadoop COMMAND\n\n  version\n  fs {}\n  jar hadoop-streaming.jar \
                 OPTION...\n\nKONTIKI_HDFS names the local directory that holds HDFS paths.",
                files::USAGE
            );
            Ok(())
        }
        [other, ..] => bail!("`hadoop {other}` is not supported, only version, fs and jar"),
    }
}
