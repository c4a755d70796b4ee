//! Parsing and formatting of setting values, by type.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_commands::EventFlags;
use kontiki_kv::Policy;
use kontiki_net::{ClientCertificates, TlsMode};
use kontiki_node::{CrossSlot, PipelineOrder, Redirect, RedisMode, parse_byte_size};
use kontiki_types::ClusterVersion;

/// A raw value from a configuration source.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    /// Untyped text from the environment or a flag.
    Untyped(String),
    /// A TOML string.
    Text(String),
    /// A TOML integer.
    Integer(i64),
    /// A TOML boolean.
    Boolean(bool),
    /// A TOML array, or a repeated flag.
    List(Vec<Value>),
    /// Any other TOML value, identified by its type name.
    Other(&'static str),
}

impl Value {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Untyped(text) | Self::Text(text) => Some(text),
            _ => None,
        }
    }

    fn unsigned(&self) -> Option<u64> {
        match self {
            Self::Integer(number) => u64::try_from(*number).ok(),
            Self::Untyped(text) => text.parse().ok(),
            _ => None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Untyped(text) | Self::Text(text) => write!(f, "\"{text}\""),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Boolean(boolean) => write!(f, "{boolean}"),
            Self::List(_) => f.write_str("a list"),
            Self::Other(kind) => write!(f, "a {kind}"),
        }
    }
}

/// A type that can be the value of a setting.
pub(super) trait Setting: Sized {
    /// The placeholder in `--flag VALUE`, or `None` for a boolean switch.
    const PLACEHOLDER: Option<&'static str>;
    /// Whether the flag may be repeated.
    const REPEATED: bool = false;

    /// Parses a value, or describes why it is invalid.
    fn read(value: &Value) -> Result<Self, String>;

    /// Formats the value as TOML. Returns `None` if it is unset.
    fn to_toml(&self) -> Option<String>;
}

fn type_error(expected: &str, value: &Value) -> String {
    format!("expected {expected}, not {value}")
}

/// Formats text as a TOML string.
fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

impl<T: Setting> Setting for Option<T> {
    const PLACEHOLDER: Option<&'static str> = T::PLACEHOLDER;

    fn read(value: &Value) -> Result<Self, String> {
        T::read(value).map(Some)
    }

    fn to_toml(&self) -> Option<String> {
        self.as_ref()?.to_toml()
    }
}

impl Setting for bool {
    const PLACEHOLDER: Option<&'static str> = None;

    fn read(value: &Value) -> Result<Self, String> {
        match value {
            Value::Boolean(boolean) => Ok(*boolean),
            Value::Untyped(text) if text == "true" => Ok(true),
            Value::Untyped(text) if text == "false" => Ok(false),
            _ => Err(type_error("true or false", value)),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

macro_rules! number {
    ($type:ty) => {
        impl Setting for $type {
            const PLACEHOLDER: Option<&'static str> = Some("NUMBER");

            fn read(value: &Value) -> Result<Self, String> {
                let number = value.unsigned().and_then(|number| Self::try_from(number).ok());
                let number = number.filter(|number| *number > 0);
                number
                    .ok_or_else(|| type_error(&format!("a number from 1 to {}", Self::MAX), value))
            }

            fn to_toml(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    };
}

// Zero is rejected: ids start at 1, and a limit of 0 would reject everything.
number!(u64);
number!(usize);
number!(u32);
number!(u16);

impl Setting for ClusterVersion {
    const PLACEHOLDER: Option<&'static str> = Some("NUMBER");

    fn read(value: &Value) -> Result<Self, String> {
        let number = value.unsigned().and_then(|number| u8::try_from(number).ok());
        let error = || {
            type_error(
                &format!("a cluster version from {} to {}", Self::OLDEST_SERVED, Self::NEWEST),
                value,
            )
        };
        number.and_then(Self::known).filter(|it| *it >= Self::OLDEST_SERVED).ok_or_else(error)
    }

    fn to_toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl Setting for String {
    const PLACEHOLDER: Option<&'static str> = Some("TEXT");

    fn read(value: &Value) -> Result<Self, String> {
        match value.text() {
            Some("") | None => Err(type_error("a text", value)),
            Some(text) => Ok(text.to_owned()),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(self))
    }
}

/// A text that may be empty, as a Kubernetes label that is not set is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Label(pub(crate) String);

impl Setting for Label {
    const PLACEHOLDER: Option<&'static str> = Some("NAME");

    fn read(value: &Value) -> Result<Self, String> {
        let text = value.text().filter(|text| !text.contains(char::is_control));
        text.map(|text| Self(text.trim().to_owned())).ok_or_else(|| type_error("a name", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(&self.0))
    }
}

impl Setting for PathBuf {
    const PLACEHOLDER: Option<&'static str> = Some("PATH");

    fn read(value: &Value) -> Result<Self, String> {
        String::read(value).map(Self::from).map_err(|_| type_error("a path", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(&self.display().to_string()))
    }
}

/// Size units and their shifts, largest first.
const SIZE_UNITS: [(&str, u32); 5] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10), ("B", 0)];

/// A size in bytes, such as `256MiB`, `268435456`, or `256mb` as in Redis.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Size(pub(crate) u64);

impl Size {
    fn parse(text: &str) -> Option<u64> {
        let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let number: u64 = number.parse().ok()?;
        let unit = unit.trim_start();
        match SIZE_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)) {
            Some((_, shift)) => number.checked_mul(1 << shift),
            None if unit.contains(|c: char| c.is_ascii_digit()) => None,
            None => parse_byte_size(&format!("{number}{unit}")),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 {
            return f.write_str("0");
        }
        let fits = |(_, shift): &&(&str, u32)| self.0.trailing_zeros() >= *shift;
        let (unit, shift) = SIZE_UNITS.iter().find(fits).unwrap_or(&("B", 0));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

/// Parses a size such as `64KiB`, `256MiB` or `1048576`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    text.parse::<Size>().map(|size| size.0)
}

/// Like [`parse_size`], but accepts 0.
pub(crate) fn parse_size_or_zero(text: &str) -> Result<u64, String> {
    OrZero::<Size>::read(&Value::Untyped(text.to_owned())).map(|size| size.0.0)
}

const EXPECTED_SIZE: &str = "a number of bytes such as \"64KiB\", \"256MiB\" or \"2GiB\"";
const EXPECTED_DURATION: &str = "a time with its unit such as \"150ms\", \"5s\" or \"2m\"";

/// A size or duration for which 0 is valid, and means "never" or "unlimited".
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OrZero<T>(pub(crate) T);

impl Setting for OrZero<Size> {
    const PLACEHOLDER: Option<&'static str> = Size::PLACEHOLDER;

    fn read(value: &Value) -> Result<Self, String> {
        let size = value.unsigned().or_else(|| Size::parse(value.text()?));
        size.map(|size| Self(Size(size))).ok_or_else(|| type_error(EXPECTED_SIZE, value))
    }

    fn to_toml(&self) -> Option<String> {
        self.0.to_toml()
    }
}

impl Setting for OrZero<Duration> {
    const PLACEHOLDER: Option<&'static str> = Duration::PLACEHOLDER;

    fn read(value: &Value) -> Result<Self, String> {
        // "5M" would mean months, and is more likely a typo for minutes.
        let text = value.text().filter(|text| !text.contains('M'));
        // Timers count microseconds, in 64 bits.
        let fits = |time: &Duration| Duration::from_micros(time.as_micros() as u64) == *time;
        let time = text.and_then(|text| humantime::parse_duration(text).ok()).filter(fits);
        time.map(Self).ok_or_else(|| type_error(EXPECTED_DURATION, value))
    }

    fn to_toml(&self) -> Option<String> {
        self.0.to_toml()
    }
}

impl Setting for Size {
    const PLACEHOLDER: Option<&'static str> = Some("SIZE");

    fn read(value: &Value) -> Result<Self, String> {
        let size = OrZero::<Self>::read(value).ok().filter(|size| size.0.0 > 0);
        size.map(|size| size.0).ok_or_else(|| type_error(EXPECTED_SIZE, value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(&self.to_string()))
    }
}

/// The units in which durations are printed, in microseconds, largest first.
const TIME_UNITS: [(&str, u64); 5] =
    [("h", 3_600_000_000), ("m", 60_000_000), ("s", 1_000_000), ("ms", 1000), ("us", 1)];

impl Setting for Duration {
    const PLACEHOLDER: Option<&'static str> = Some("TIME");

    fn read(value: &Value) -> Result<Self, String> {
        let time = OrZero::<Self>::read(value).ok().filter(|time| !time.0.is_zero());
        time.map(|time| time.0).ok_or_else(|| type_error(EXPECTED_DURATION, value))
    }

    fn to_toml(&self) -> Option<String> {
        let micros = u64::try_from(self.as_micros()).unwrap_or(u64::MAX);
        let fits = |(_, unit): &&(&str, u64)| micros.is_multiple_of(*unit);
        let (unit, unit_micros) = TIME_UNITS.iter().find(fits).unwrap_or(&("us", 1));
        Some(quoted(&format!("{}{unit}", micros / unit_micros)))
    }
}

/// Whole seconds, given as a bare number (as in Redis) or as a duration with a unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Seconds(pub(crate) u32);

impl Setting for Seconds {
    const PLACEHOLDER: Option<&'static str> = Some("SECONDS");

    fn read(value: &Value) -> Result<Self, String> {
        let with_unit = || {
            let OrZero(time) = OrZero::<Duration>::read(value).ok()?;
            (time.subsec_nanos() == 0).then_some(time.as_secs())
        };
        let seconds =
            value.unsigned().or_else(with_unit).and_then(|total| u32::try_from(total).ok());
        seconds.map(Self).ok_or_else(|| type_error("whole seconds such as 300 or \"5m\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(self.0.to_string())
    }
}

impl Setting for EventFlags {
    const PLACEHOLDER: Option<&'static str> = Some("LETTERS");

    fn read(value: &Value) -> Result<Self, String> {
        let flags = value.text().and_then(Self::parse);
        flags.ok_or_else(|| type_error("letters out of \"Ag$lshzxeKEtmdn\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(&self.to_string()))
    }
}

/// A node id and its address, such as `2=10.0.0.2:7101`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Peer {
    /// The node id, starting at 1.
    pub(crate) id: u64,
    /// `HOST:PORT`.
    pub(crate) address: String,
}

impl Setting for Peer {
    const PLACEHOLDER: Option<&'static str> = Some("ID=HOST:PORT");

    fn read(value: &Value) -> Result<Self, String> {
        let parse = |text: &str| {
            let (id, address) = text.trim().split_once('=')?;
            let (host, port) = address.rsplit_once(':')?;
            let _: u16 = port.parse().ok()?;
            let id = id.parse().ok().filter(|id| *id > 0)?;
            (!host.is_empty()).then(|| Self { id, address: address.to_owned() })
        };
        value.text().and_then(parse).ok_or_else(|| type_error("\"ID=HOST:PORT\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(&format!("{}={}", self.id, self.address)))
    }
}

impl Setting for Vec<Peer> {
    const PLACEHOLDER: Option<&'static str> = Peer::PLACEHOLDER;
    const REPEATED: bool = true;

    fn read(value: &Value) -> Result<Self, String> {
        match value {
            Value::List(values) => {
                let parts: Result<Vec<Self>, _> = values.iter().map(Self::read).collect();
                Ok(parts?.concat())
            }
            Value::Untyped(text) => {
                let parse_peer = |text: &str| Peer::read(&Value::Untyped(text.to_owned()));
                text.split(',').map(parse_peer).collect()
            }
            Value::Text(_) => Ok(vec![Peer::read(value)?]),
            _ => Err(type_error("a list of \"ID=HOST:PORT\"", value)),
        }
    }

    fn to_toml(&self) -> Option<String> {
        let items: Vec<_> = self.iter().filter_map(Setting::to_toml).collect();
        (!items.is_empty()).then(|| format!("[{}]", items.join(", ")))
    }
}

/// The log output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Setting for LogFormat {
    const PLACEHOLDER: Option<&'static str> = Some("FORMAT");

    fn read(value: &Value) -> Result<Self, String> {
        match value.text() {
            Some("text") => Ok(Self::Text),
            Some("json") => Ok(Self::Json),
            _ => Err(type_error("\"text\" or \"json\"", value)),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(match self {
            Self::Text => "text",
            Self::Json => "json",
        }))
    }
}

impl Setting for Redirect {
    const PLACEHOLDER: Option<&'static str> = Some("MODE");

    fn read(value: &Value) -> Result<Self, String> {
        let parsed = value.text().and_then(Self::from_name);
        parsed.ok_or_else(|| type_error("\"auto\", \"always\" or \"never\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(self.name()))
    }
}

impl Setting for RedisMode {
    const PLACEHOLDER: Option<&'static str> = Some("MODE");

    fn read(value: &Value) -> Result<Self, String> {
        let parsed = value.text().and_then(Self::from_name);
        parsed.ok_or_else(|| type_error("\"auto\", \"standalone\" or \"cluster\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(self.name()))
    }
}

impl Setting for PipelineOrder {
    const PLACEHOLDER: Option<&'static str> = Some("ORDER");

    fn read(value: &Value) -> Result<Self, String> {
        let parsed = value.text().and_then(Self::from_name);
        parsed.ok_or_else(|| type_error("\"connection\" or \"slot\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(self.name()))
    }
}

impl Setting for CrossSlot {
    const PLACEHOLDER: Option<&'static str> = Some("POLICY");

    fn read(value: &Value) -> Result<Self, String> {
        let parsed = value.text().and_then(Self::from_name);
        parsed.ok_or_else(|| type_error("\"allow\" or \"refuse\"", value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(self.name()))
    }
}

impl Setting for Policy {
    const PLACEHOLDER: Option<&'static str> = Some("POLICY");

    fn read(value: &Value) -> Result<Self, String> {
        value.text().and_then(Self::named).ok_or_else(|| type_error(Self::NAMES, value))
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(self.name()))
    }
}

impl Setting for TlsMode {
    const PLACEHOLDER: Option<&'static str> = Some("MODE");

    fn read(value: &Value) -> Result<Self, String> {
        match value.text() {
            Some("allow") => Ok(Self::Allow),
            Some("prefer") => Ok(Self::Prefer),
            Some("require") => Ok(Self::Require),
            _ => Err(type_error("\"allow\", \"prefer\" or \"require\"", value)),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(match self {
            Self::Allow => "allow",
            Self::Prefer => "prefer",
            _ => "require",
        }))
    }
}

impl Setting for ClientCertificates {
    const PLACEHOLDER: Option<&'static str> = Some("POLICY");

    fn read(value: &Value) -> Result<Self, String> {
        match value.text() {
            Some("off") => Ok(Self::Off),
            Some("optional") => Ok(Self::Optional),
            Some("required") => Ok(Self::Required),
            _ => Err(type_error("\"off\", \"optional\" or \"required\"", value)),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(quoted(match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        }))
    }
}

impl std::str::FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(&Value::Untyped(text.to_owned()))
    }
}

impl std::str::FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(&Value::Untyped(text.to_owned()))
    }
}
