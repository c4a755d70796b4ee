//! Aliases that keep the names of released versions working.

#[deprecated(note = "renamed to `GroupVersion`")]
pub use super::GroupVersion as GroupLevel;
