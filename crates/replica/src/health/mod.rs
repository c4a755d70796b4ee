//! Gray failure detection: nodes that respond, but have a slow, stalled or full disk, or a broken link.
//!
//! Four times a second, each node reports its sync latency, its free space and the peers that it
//! receives from. Peers relay reports around broken links, so all connected nodes have the same input.
//! Each runs the same pure function on it, and applies hysteresis. The result is a [`ClusterHealth`],
//! which leader placement, Sentinel, readiness and the verdict share.
//!
//! No safety property depends on it: a wrong judgement costs a leadership transfer or a reconnect.
//! It is off unless the driver calls [`Core::check_health`](crate::Core::check_health).

mod cliques;
mod judge;
mod pauses;
mod report;
mod sync_latency;
#[cfg(test)]
mod tests;
mod view;

pub use judge::Sickness;
pub(crate) use judge::{judge, needs_samples};
pub(crate) use pauses::Pauses;
pub(crate) use report::{HealthMessage, HealthReport, Reports};
pub(crate) use sync_latency::SyncSamples;
pub use sync_latency::SyncTotals;
pub use view::{ClusterHealth, NodeVitals};
