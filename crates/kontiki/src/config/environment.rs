//! The names of environment variables: those of settings, and misspelled ones.

use super::file::suggestion;
use super::keys::{Key, keys};

const PREFIX: &str = "KONTIKI_";

/// Variables of other commands, which often share an environment with a node.
const OTHER_VARIABLES: [&str; 8] = [
    "ADDR",
    "PASSWORD",
    "PASSWORD_FILE",
    "COORDINATOR_TOKEN",
    "HDFS",
    "MOVE_STOPS",
    "CHAOS_SEED",
    "CHAOS_BUG",
];

/// Returns the setting that a variable sets.
pub(super) fn key_of(name: &str) -> Option<&'static Key> {
    keys().find(|key| key.variable() == name && key.field != "port")
}

/// Returns a warning for each `KONTIKI_*` variable that has no effect.
pub(crate) fn unknown_variables(
    environment: impl IntoIterator<Item = (String, String)>,
) -> Vec<String> {
    let warning = |(name, value): (String, String)| {
        let suffix = name.strip_prefix(PREFIX)?;
        if suffix == "PORT" && value.parse::<u16>().is_ok() {
            return Some(format!("{name} is ignored; pass --port {value}, or set KONTIKI_LISTEN"));
        }
        if key_of(&name).is_some() || OTHER_VARIABLES.contains(&suffix) || is_service_link(suffix) {
            return None;
        }
        let hint = suggestion(suffix).map(|key| format!("; did you mean {}?", variable(key)));
        Some(format!("unknown environment variable {name} is ignored{}", hint.unwrap_or_default()))
    };
    environment.into_iter().filter_map(warning).collect()
}

/// Returns whether Kubernetes sets this variable for a service named `kontiki` or `kontiki-…`.
fn is_service_link(suffix: &str) -> bool {
    suffix.split('_').any(|word| word == "PORT" || word == "SERVICE")
}

fn variable(setting: &str) -> String {
    format!("{PREFIX}{}", setting.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_about_variables_without_effect() {
        let names = [
            "KONTIKI_MEMROY",
            "KONTIKI_COLOUR",
            "KONTIKI_MEMORY",
            "KONTIKI_ADDR",
            "KONTIKI_SERVICE_HOST",
            "KONTIKI_PEERS_PORT_7101_TCP",
            "HOME",
        ];
        assert_eq!(
            unknown_variables(names.map(|name| (name.to_owned(), String::new()))),
            [
                "unknown environment variable KONTIKI_MEMROY is ignored; did you mean KONTIKI_MEMORY?",
                "unknown environment variable KONTIKI_COLOUR is ignored",
            ]
        );
    }
}
