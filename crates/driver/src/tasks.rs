//! The driver's background tasks, each a state machine.
//!
//! A task reacts to its inputs at once. Its `poll` fires its timers, and returns its next deadline.

pub(crate) mod anti_entropy;
pub(crate) mod barrier;
pub(crate) mod failover;
pub(crate) mod keyspace_read;
pub(crate) mod leftovers;
pub(crate) mod lifecycle;
pub(crate) mod migration;
pub(crate) mod record;
pub(crate) mod shutdown;
pub(crate) mod state_recovery;
pub(crate) mod throttle;
pub(crate) mod topology;
pub(crate) mod view;
