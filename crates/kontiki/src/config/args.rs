//! Command-line flags, generated from the configuration keys.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

use super::keys::{Config, Key, SECTIONS, keys};
use super::value::Value;
use super::{ConfigError, value};

/// Keys that are already global flags of the binary.
const GLOBAL_FLAGS: [&str; 2] = ["log_level", "log_format"];

/// The configuration flags from the command line, for `#[command(flatten)]`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConfigArgs(Vec<(&'static str, Vec<String>)>);

impl ConfigArgs {
    /// Adds a flag, as if it had been given on the command line.
    pub(crate) fn with(mut self, field: &'static str, text: impl Into<String>) -> Self {
        self.0.push((field, vec![text.into()]));
        self
    }

    pub(super) fn apply(&self, config: &mut Config) -> Result<(), ConfigError> {
        for (field, texts) in &self.0 {
            let Some(key) = keys().find(|key| key.field == *field) else { continue };
            let location = format!("--{}", key.name);
            config.set(key, &to_value(key, texts), &location)?;
        }
        Ok(())
    }
}

fn to_value(key: &Key, texts: &[String]) -> value::Value {
    match texts {
        _ if key.repeated => Value::List(texts.iter().cloned().map(Value::Untyped).collect()),
        [.., text] => Value::Untyped(text.clone()),
        [] => Value::Boolean(true),
    }
}

impl Args for ConfigArgs {
    fn augment_args(mut command: Command) -> Command {
        for section in SECTIONS {
            for key in section.keys.iter().filter(|key| !GLOBAL_FLAGS.contains(&key.field)) {
                command = command.arg(argument(key, section.title));
            }
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Replaces each Markdown link to the manual with its text and its path in the repository.
fn without_links(mut markdown: &str) -> String {
    let mut plain = String::new();
    while let Some((before, after)) = markdown.split_once("](../")
        && let (Some((before, text)), Some((path, after))) =
            (before.rsplit_once('['), after.split_once(')'))
    {
        plain += &format!("{before}{text} (docs/{path})");
        markdown = after;
    }
    plain + markdown
}

fn argument(key: &'static Key, section: &'static str) -> Arg {
    let defaults = Config::default();
    let default = (key.show)(&defaults).filter(|_| key.placeholder.is_some());
    let description = without_links(&key.description());
    let help = match default {
        Some(default) => format!("{description} [default: {}]", default.trim_matches('"')),
        None => description,
    };
    let argument = Arg::new(key.field).long(key.name).help(help).help_heading(section);
    match key.placeholder {
        // A bare `--insecure` means true. `--insecure=false` overrides a file that sets it.
        None => argument
            .action(ArgAction::Append)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_name("BOOL")
            .hide_possible_values(true),
        Some(name) => argument.action(ArgAction::Append).value_name(name),
    }
}

impl FromArgMatches for ConfigArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let flags = keys().filter(|key| !GLOBAL_FLAGS.contains(&key.field)).filter_map(|key| {
            let texts = matches.get_many::<String>(key.field)?;
            Some((key.field, texts.cloned().collect()))
        });
        Ok(Self(flags.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
