//! A `CONFIG` setting: its current value, the values that Redis allows, and the effect of a change.

use std::sync::PoisonError;

use kontiki_commands::command::settings::Setting as ClusterWide;

use crate::config::byte_size::parse_byte_size;
use crate::shared::Shared;

pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) value_type: ValueType,
    pub(super) effect: SettingEffect,
}

/// A setting's value type in Redis.
#[derive(Clone, Copy)]
pub(super) enum ValueType {
    /// `yes` or `no`.
    Bool,
    /// One of a comma-separated list of words.
    Enum(&'static str),
    /// An integer in an inclusive range.
    Number(i64, i64),
    /// A byte size with an optional unit.
    Memory,
    /// Pairs of positive integers.
    Pairs,
    /// A [`ValueType::Memory`] value, or a percentage of total memory.
    MemoryOrPercent,
    Text,
}

/// The effect of changing a setting.
#[derive(Clone, Copy)]
pub(super) enum SettingEffect {
    /// The change is rejected.
    Immutable,
    /// The change is rejected, except that this value, Redis' default, is ignored.
    ImmutableExcept(&'static str),
    /// The change is ignored, and the setting keeps reporting the value in effect.
    Ignored,
    /// The function validates and applies the value.
    Set(Set),
    /// The function converts the value for the cluster record.
    ClusterWide(ClusterWide, fn(&str) -> Result<u64, String>),
    /// The value is stored under this name, but has no effect.
    Stored(&'static str),
}

/// A function that applies a value, or returns an error message.
pub(super) type Set = fn(&Shared, &str) -> Result<(), String>;

/// A planned change, with the old value for rollback.
pub(super) struct Change {
    effect: SettingEffect,
    before: String,
    after: String,
}

impl Change {
    /// Returns the new value, if the setting is cluster-wide.
    pub(super) fn cluster_wide(&self) -> Option<(ClusterWide, u64)> {
        let SettingEffect::ClusterWide(setting, convert) = self.effect else { return None };
        Some((setting, convert(&self.after).ok()?))
    }

    pub(super) fn apply(&self, node: &Shared) -> Result<(), String> {
        self.set(node, &self.after)
    }

    pub(super) fn roll_back(&self, node: &Shared) -> Result<(), String> {
        self.set(node, &self.before)
    }

    fn set(&self, node: &Shared, value: &str) -> Result<(), String> {
        match self.effect {
            SettingEffect::Immutable
            | SettingEffect::ImmutableExcept(_)
            | SettingEffect::ClusterWide(..)
            | SettingEffect::Ignored => Ok(()),
            SettingEffect::Set(set) => set(node, value),
            SettingEffect::Stored(name) => {
                let mut values = node.noop_settings.lock().unwrap_or_else(PoisonError::into_inner);
                values.insert(name, value.to_owned());
                Ok(())
            }
        }
    }
}

impl ValueType {
    /// Validates a value, and normalizes it to the form that `CONFIG GET` returns.
    fn normalize(self, text: &str) -> Result<String, String> {
        match self {
            Self::Bool => match text.to_ascii_lowercase() {
                word if word == "yes" || word == "no" => Ok(word),
                _ => Err("argument must be 'yes' or 'no'".to_owned()),
            },
            Self::Enum(words) => {
                let known = words.split(", ").find(|word| word.eq_ignore_ascii_case(text));
                let error = || format!("argument(s) must be one of the following: {words}");
                known.map(str::to_owned).ok_or_else(error)
            }
            Self::Number(min, max) => match text.parse::<i64>() {
                Ok(number) if (min..=max).contains(&number) => Ok(number.to_string()),
                Ok(_) => Err(format!("argument must be between {min} and {max} inclusive")),
                Err(_) => Err("argument couldn't be parsed into an integer".to_owned()),
            },
            Self::Memory => match parse_byte_size(text) {
                Some(bytes) => Ok(bytes.to_string()),
                None => Err("argument must be a memory value".to_owned()),
            },
            Self::MemoryOrPercent => match text.strip_suffix('%').map(str::parse::<u64>) {
                Some(Ok(percent)) if percent <= 100 => Ok(text.to_owned()),
                Some(Ok(_)) => Err("percentage argument must be less or equal to 100".to_owned()),
                _ => Self::Memory.normalize(text),
            },
            Self::Pairs => {
                let numbers = text.split_ascii_whitespace().map(str::parse::<u32>);
                let are_numbers = numbers.clone().all(|number| number.is_ok_and(|value| value > 0));
                match are_numbers && numbers.count().is_multiple_of(2) {
                    true => Ok(text.to_owned()),
                    false => Err("Invalid save parameters".to_owned()),
                }
            }
            Self::Text => Ok(text.to_owned()),
        }
    }
}

impl Setting {
    /// Plans a change to `text`. Returns `None` if there is nothing to change.
    pub(super) fn change(&self, text: &str) -> Result<Option<Change>, String> {
        let after = self.value_type.normalize(text)?;
        if let SettingEffect::ClusterWide(_, convert) = self.effect {
            // Even the current value is written, since this node's may be outdated.
            convert(&after)?;
        } else if after == self.value {
            return Ok(None);
        }
        match self.effect {
            SettingEffect::Ignored => Ok(None),
            SettingEffect::ImmutableExcept(default) if after == default => Ok(None),
            SettingEffect::Immutable | SettingEffect::ImmutableExcept(_) => {
                Err("can't set immutable config".to_owned())
            }
            effect => Ok(Some(Change { effect, before: self.value.clone(), after })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(
        form: ValueType,
        value: &str,
        text: &str,
        effect: SettingEffect,
    ) -> Result<bool, String> {
        let setting = Setting { name: "s", value: value.to_owned(), value_type: form, effect };
        setting.change(text).map(|change| change.is_some())
    }

    #[test]
    fn accepts_current_value_in_any_form() {
        for (form, value, text) in [
            (ValueType::Bool, "yes", "YES"),
            (ValueType::Enum("a, b"), "a", "A"),
            (ValueType::Number(0, 5), "1", "1"),
            (ValueType::Memory, "8388608", "8MB"),
            (ValueType::Memory, "0", "0b"),
            (ValueType::Text, "", ""),
        ] {
            assert_eq!(change(form, value, text, SettingEffect::Immutable), Ok(false), "{value}");
            assert_eq!(
                change(form, "other", text, SettingEffect::Stored("s")),
                Ok(true),
                "{value}"
            );
        }
    }

    #[test]
    fn rejects_invalid_and_immutable_values() {
        let immutable = "can't set immutable config";
        for (form, text, expected) in [
            (ValueType::Bool, "no", immutable),
            (ValueType::Bool, "maybe", "argument must be 'yes' or 'no'"),
            (ValueType::Enum("yes, b"), "b", immutable),
            (ValueType::Enum("yes, b"), "c", "argument(s) must be one of the following: yes, b"),
            (ValueType::Number(0, 5), "2", immutable),
            (ValueType::Number(0, 5), "x", "argument couldn't be parsed into an integer"),
            (ValueType::Number(0, 5), "6", "argument must be between 0 and 5 inclusive"),
            (ValueType::Memory, "1gb", immutable),
            (ValueType::Memory, "1xb", "argument must be a memory value"),
            (ValueType::MemoryOrPercent, "5%", immutable),
            (
                ValueType::MemoryOrPercent,
                "200%",
                "percentage argument must be less or equal to 100",
            ),
            (ValueType::Text, "x", immutable),
        ] {
            assert_eq!(
                change(form, "yes", text, SettingEffect::Immutable),
                Err(expected.to_owned()),
                "{text}"
            );
        }
    }
}
