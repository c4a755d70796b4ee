//! The small and the full form of a test. `KONTIKI_ACCEPTANCE=full` selects the full one, which has
//! the full sizes and seed counts, and asserts time bounds.

/// Returns whether the full form is selected.
pub fn is_full() -> bool {
    std::env::var_os("KONTIKI_ACCEPTANCE").is_some_and(|form| form == "full")
}

/// Returns the value for the selected form.
pub fn scaled<T>(full: T, small: T) -> T {
    if is_full() { full } else { small }
}
