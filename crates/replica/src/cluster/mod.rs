//! A node's view of the cluster, and its own startup and shutdown.

mod capacity;
mod catch_up;
pub(crate) mod disk_space;
pub(crate) mod drain;
mod duplicates;
mod gossip;
mod health_tracker;
mod key_counts;
mod nodes;
mod slot_load;
mod version;

pub(crate) use capacity::Capacity;
pub(crate) use catch_up::CatchUp;
pub(crate) use drain::Drain;
pub(crate) use duplicates::{Duplicates, Origin};
pub(crate) use gossip::GossipState;
pub(crate) use health_tracker::HealthTracker;
pub(crate) use key_counts::RemoteKeys;
pub(crate) use nodes::{InfoUpdate, Nodes};
pub(crate) use slot_load::LoadStats;
pub(crate) use version::VersionView;
