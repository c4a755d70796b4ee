//! Aliases that keep the names of released versions working.

#[deprecated(note = "renamed to `BlockedClients`")]
pub use super::BlockedClients as Waiting;
#[deprecated(note = "renamed to `DataLoss`")]
pub use super::DataLoss as Forgets;
#[deprecated(note = "renamed to `PowerLossStats`")]
pub use super::PowerLossStats as Survived;
#[deprecated(note = "renamed to `RandomFaults`")]
pub use super::RandomFaults as Trouble;
