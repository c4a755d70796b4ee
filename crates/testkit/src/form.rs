//! The small and the full form of a test. `KONTIKI_ACCEPTANCE=full` selects the full one, which has
//! larger sizes and more seeds.

use std::str::FromStr;

/// Returns whether the full form is selected.
pub fn is_full() -> bool {
    std::env::var_os("KONTIKI_ACCEPTANCE").is_some_and(|form| form == "full")
}

/// Returns the value for the selected form.
pub fn scaled<T>(full: T, small: T) -> T {
    if is_full() { full } else { small }
}

/// Returns `default`, unless the variable `BENCH_{name}` is set. `bench/acceptance.toml` uses these
/// to run a test's workload at a size that takes too long for a test.
///
/// # Panics
/// Panics if the variable's value is invalid.
pub fn parameter<T: FromStr>(name: &str, default: T) -> T {
    let Ok(value) = std::env::var(format!("BENCH_{name}")) else { return default };
    value.parse().unwrap_or_else(|_| panic!("invalid value in BENCH_{name}: {value}"))
}
