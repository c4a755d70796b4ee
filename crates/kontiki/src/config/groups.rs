//! The setting `groups`: a number, or `auto`.

use std::fmt;
use std::str::FromStr;

use kontiki_shard::GROUPS_MAX;

use super::value::{Setting, Value};

/// The number of data groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Groups {
    /// This many at bootstrap, and afterwards as operators decide.
    Fixed(usize),
    /// As many as suit the nodes.
    Auto,
}

impl Setting for Groups {
    const PLACEHOLDER: Option<&'static str> = Some("NUMBER|auto");

    fn read(value: &Value) -> Result<Self, String> {
        match (value, usize::read(value)) {
            (Value::Text(text) | Value::Untyped(text), _) if text.eq_ignore_ascii_case("auto") => {
                Ok(Self::Auto)
            }
            (_, Ok(count @ ..=GROUPS_MAX)) => Ok(Self::Fixed(count)),
            _ => Err(format!("expected \"auto\" or a number from 1 to {GROUPS_MAX}, not {value}")),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(if *self == Self::Auto { format!("\"{self}\"") } else { self.to_string() })
    }
}

impl FromStr for Groups {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(&Value::Untyped(text.to_owned()))
    }
}

impl fmt::Display for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(count) => count.fmt(f),
            Self::Auto => f.write_str("auto"),
        }
    }
}
