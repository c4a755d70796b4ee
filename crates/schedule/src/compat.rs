//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `WorkerEpoch`")]
pub use crate::WorkerEpoch as Life;

#[deprecated(note = "renamed to `Heartbeat`")]
pub use crate::Heartbeat as Sign;
#[deprecated(note = "renamed to `HeartbeatReply`")]
pub use crate::HeartbeatReply as Heard;
#[deprecated(note = "renamed to `HeldOutput`")]
pub use crate::HeldOutput as Held;
#[deprecated(note = "renamed to `ParseJobIdError`")]
pub use crate::ParseJobIdError as NotAJob;
#[deprecated(note = "renamed to `truncate`")]
pub use crate::truncate as cut;
