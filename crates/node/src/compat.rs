//! Aliases that keep the paths of released versions working.

pub use kontiki_health::Survey;

#[deprecated(note = "renamed to `Bootstrapped`")]
pub use crate::Bootstrapped as Founded;

#[deprecated(note = "renamed to `initial_layout`")]
pub use crate::initial_layout as founded;
