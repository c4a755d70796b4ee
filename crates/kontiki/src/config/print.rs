//! Generated documentation of the settings: a commented TOML file and the reference page.

use super::keys::{Config, Key, SECTIONS, keys};

/// Returns a TOML file with every key, its description and its default, all commented out.
pub(crate) fn defaults_toml() -> String {
    let defaults = Config::default();
    let mut text = "\
# Kontiki node configuration. Every setting is listed with its default, or with an example if it
# has none. Uncomment a setting to change it. Environment variables (KONTIKI_MEMORY for `memory`)
# override this file, and flags (--memory) override both.
# Sizes: \"64KiB\", \"256MiB\", \"2GiB\". Durations: \"150ms\", \"5s\", \"2m\".
"
    .to_owned();
    for section in SECTIONS {
        text += &format!("\n# == {} ==\n", section.title);
        for key in section.keys {
            text += "\n";
            for line in key.doc {
                text += &format!("# {}\n", line.trim());
            }
            text += &format!("#{} = {}\n", key.name, default_or_example(key, &defaults).0);
        }
    }
    text
}

/// Returns a TOML file with every key that has a value. Secrets are redacted and commented out.
pub(crate) fn effective_toml(config: &Config) -> String {
    const SECRETS: [&str; 2] = ["requirepass", "cluster-secret"];
    let line = |key: &Key| {
        let value = (key.show)(config)?;
        Some(match SECRETS.contains(&key.name) {
            true => format!("# {} is set\n", key.name),
            false => format!("{} = {value}\n", key.name),
        })
    };
    keys().filter_map(line).collect()
}

/// Returns the default as TOML and `true`, or an example and `false` if the key has no default.
fn default_or_example(key: &Key, defaults: &Config) -> (String, bool) {
    match (key.show)(defaults) {
        Some(default) => (default, true),
        None => (key.example.to_owned(), false),
    }
}

/// Returns the contents of `docs/reference/settings.md`.
#[cfg(test)]
pub(crate) fn reference_markdown() -> String {
    let defaults = Config::default();
    let mut text = "\
# Configuration

`kontiki node` reads its settings from a TOML file (`--config FILE`), environment variables and flags.
A setting has the same name in all three: `memory = \"512MiB\"` in the file, `KONTIKI_MEMORY=512MiB` in
the environment, and `--memory 512MiB` as a flag. Flags override the environment, which overrides the
file. `kontiki up --config FILE` passes the file to all its nodes.

`kontiki config --defaults` prints a commented file with every setting. An unknown key is an error,
which reports the line and suggests the closest valid key. An unknown `KONTIKI_*` variable draws a warning.
`kontiki config --check --config FILE` validates the file and the environment without starting a node,
and prints the effective settings.

A size is a number of bytes, or a string with a unit (`\"64KiB\"`, `\"256MiB\"`, `\"2GiB\"`). A duration is a
string with a unit (`\"150ms\"`, `\"5s\"`, `\"2m\"`). [Limits](limits.md) describes what happens when each
limit is exceeded.

This page is generated from `crates/kontiki/src/config/keys.rs`, and a test checks that it is up to date.
"
    .to_owned();
    for section in SECTIONS {
        text += &format!("\n## {}\n\n| key | default | meaning |\n|---|---|---|\n", section.title);
        for key in section.keys {
            let (value, is_default) = default_or_example(key, &defaults);
            let default = match is_default {
                true => format!("`{value}`"),
                false => format!("none; e.g. `{value}`"),
            };
            text += &format!("| `{}` | {default} | {} |\n", key.name, key.description());
        }
    }
    text
}
