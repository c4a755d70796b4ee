//! Aliases that keep the names of released versions working.

#[deprecated(note = "renamed to `AppliedStep`")]
pub use super::AppliedStep as Stepped;
#[deprecated(note = "renamed to `CompletedCall`")]
pub use super::CompletedCall as Ended;
#[deprecated(note = "renamed to `CompletedRequest`")]
pub use super::CompletedRequest as Answered;
#[deprecated(note = "renamed to `Wakeup`")]
pub use super::Wakeup as Woken;
