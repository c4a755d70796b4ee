//! Client tests against a fake cluster with lost responses, leaderless groups and unresponsive
//! nodes.

mod basics;
mod fake;
mod faults;
mod lock;
mod sharded;
