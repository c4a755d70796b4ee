//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `BootId`")]
pub use crate::BootId as Life;
#[deprecated(note = "renamed to `Forwarded`")]
pub use crate::Forwarded as Passed;
#[deprecated(note = "renamed to `ForwardedAnswer`")]
pub use crate::ForwardedAnswer as PassedAnswer;
#[deprecated(note = "renamed to `ForwardedRequest`")]
pub use crate::ForwardedRequest as PassedAsk;
#[deprecated(note = "renamed to `Gossip`")]
pub use crate::Gossip as News;
#[deprecated(note = "renamed to `Migrator`")]
pub use crate::Migrator as Mover;
#[deprecated(note = "renamed to `MigratorLimits`")]
pub use crate::MigratorLimits as MoverLimits;
#[deprecated(note = "renamed to `MigratorOutput`")]
pub use crate::MigratorOutput as MoverOutput;
#[deprecated(note = "renamed to `RoutingTable`")]
pub use crate::RoutingTable as Atlas;
#[deprecated(note = "renamed to `Speculation`")]
pub use crate::Speculation as Rehearsal;
#[deprecated(note = "implement the traits in `host`")]
pub use kontiki_session::compat::Host;

#[deprecated(note = "renamed to `ownership`")]
pub mod steward {
    pub use crate::ownership::OwnershipBuilder as StewardMaker;
    pub use crate::ownership::OwnershipError as StewardError;
    pub use crate::ownership::owned_slots_of as holdings_of;
    pub use crate::ownership::*;
}
