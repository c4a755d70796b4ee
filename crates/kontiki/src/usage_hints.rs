//! Usage errors for the arguments of `redis-server` and `redis-cli`, with what to write instead.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::cli::Cli;
use crate::config::redis_advice;

/// Replaces the suggestion for an unknown argument, if Redis has that argument.
pub(crate) fn improve(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => return error,
    };
    if let Some(ContextValue::String(unknown)) = error.get(context)
        && let Some(hint) = hint(arguments, unknown)
    {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(hint)]));
    }
    error
}

fn hint(arguments: &[OsString], unknown: &str) -> Option<String> {
    let root = Cli::command();
    let (mut command, mut is_client) = (&root, false);
    for word in arguments.iter().skip(1) {
        command = command.find_subcommand(word).unwrap_or(command);
        is_client |= command.get_arguments().any(|flag| flag.get_long() == Some("addr"));
    }
    let text = match (command.get_name(), unknown) {
        ("kontiki" | "node", "--port" | "-p") => "start a single node with `kontiki node --port N`",
        ("up", "--port" | "-p") => {
            "with `--base-port 6378`, the nodes listen on 6379 and up; `kontiki node --port 6379` \
             starts a single node"
        }
        ("kontiki", _) if unknown.ends_with(".conf") || unknown.ends_with(".toml") => {
            "start a node with `kontiki node --config FILE`"
        }
        ("node", _) if unknown.starts_with('-') => {
            return redis_advice(unknown.strip_prefix("--")?);
        }
        ("node", _) if unknown.contains('.') => "name a configuration file with `--config FILE`",
        (_, "--port" | "-p" | "--host" | "-u") if is_client => {
            "pass a node's gRPC address, by default its Redis port + 100: `--addr HOST:PORT`"
        }
        _ => return None,
    };
    Some(text.to_owned())
}
