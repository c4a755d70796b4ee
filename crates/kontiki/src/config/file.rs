//! Parsing of the TOML configuration file.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{Config, keys};
use super::value::Value;
use super::{ConfigError, parse_size, redis_conf};

/// Applies a file's settings to `config`. Errors are prefixed with `name` and the line number.
pub(super) fn apply(config: &mut Config, name: &str, text: &str) -> Result<(), ConfigError> {
    let location = |offset: usize| format!("{name}:{}", line_number(text, offset));
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        redis_conf::diagnose(name, text).unwrap_or_else(|| {
            let error = ConfigError::new(location(offset), error.message().to_owned());
            match text.lines().nth(line_number(text, offset) - 1).and_then(with_quotes) {
                Some(line) => error.hint(format!("write `{line}`")),
                None => error,
            }
        })
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    // Sort by position, so that the first error in the file is the one reported.
    entries.sort_by_key(|(key, _)| key.span().start);
    for (key_name, value) in entries {
        let location = location(key_name.span().start);
        let key_name = key_name.get_ref().as_ref();
        let Some(key) = keys().find(|key| key.name == key_name) else {
            return Err(unknown_key(location, key_name, value.get_ref()));
        };
        (key.set)(config, &to_value(value)).map_err(|problem| {
            let problem =
                if key.is_secret() { "expected a non-empty text in quotes" } else { &problem };
            ConfigError::new(location, format!("{key_name}: {problem}"))
        })?;
    }
    Ok(())
}

/// Returns a line with its value quoted, if that is a size and cannot be a secret.
fn with_quotes(line: &str) -> Option<String> {
    let (key, value) = line.split('#').next()?.split_once('=')?;
    let (key, value) = (key.trim(), value.trim());
    let is_public = keys().any(|known| known.name == key && !known.is_secret());
    (is_public && parse_size(value).is_ok()).then(|| format!("{key} = \"{value}\""))
}

fn to_value(value: &Spanned<DeValue<'_>>) -> Value {
    match value.get_ref() {
        DeValue::String(text) => Value::Text(text.clone().into_owned()),
        DeValue::Boolean(boolean) => Value::Boolean(*boolean),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_or(Value::Other("number beyond 64 bits"), Value::Integer),
        DeValue::Array(values) => Value::List(values.iter().map(to_value).collect()),
        other => Value::Other(other.type_str()),
    }
}

fn unknown_key(location: String, key_name: &str, value: &DeValue<'_>) -> ConfigError {
    let error = ConfigError::new(location, format!("unknown key `{key_name}`"));
    if let Some(advice) = redis_conf::advice(key_name) {
        return error.hint(advice);
    }
    match suggestion(key_name) {
        Some(key) => error.hint(format!("did you mean `{key}`?")),
        None if value.is_table() => error.hint("there are no sections: all keys are top-level"),
        None => error.hint("`kontiki config --defaults` prints all keys"),
    }
}

/// Returns the known key closest to a misspelled one.
pub(super) fn suggestion(key_name: &str) -> Option<&'static str> {
    let key_name = key_name.replace('_', "-").to_ascii_lowercase();
    let allowed = (key_name.chars().count() / 3).max(1);
    keys()
        .map(|key| (edit_distance(&key_name, key.name), key.name))
        .filter(|(distance, _)| *distance <= allowed)
        .min()
        .map(|(_, name)| name)
}

/// Returns the edit distance: insertions, deletions, substitutions and adjacent transpositions.
fn edit_distance(from: &str, to: &str) -> usize {
    let (from, to): (Vec<_>, Vec<_>) = (from.chars().collect(), to.chars().collect());
    let mut second_previous_row: Vec<usize> = Vec::new();
    let mut previous_row: Vec<usize> = (0..=to.len()).collect();
    for (row, letter) in from.iter().enumerate() {
        let mut current_row = vec![row + 1];
        for (column, other) in to.iter().enumerate() {
            let replaced = previous_row[column] + usize::from(letter != other);
            let mut best = replaced.min(previous_row[column + 1] + 1).min(current_row[column] + 1);
            let swapped =
                row > 0 && column > 0 && *letter == to[column - 1] && from[row - 1] == *other;
            if swapped {
                best = best.min(second_previous_row[column - 1] + 1);
            }
            current_row.push(best);
        }
        second_previous_row = std::mem::replace(&mut previous_row, current_row);
    }
    previous_row[to.len()]
}

/// Returns the 1-based line number of the byte at `offset`.
fn line_number(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
