//! Cluster health: which nodes can stop, how many failures each group tolerates, and what to do.
//!
//! The node that is asked polls every node's status ([`monitor`]), and computes the verdict from the
//! responses ([`verdict`]). It needs no majority, and works with peers of older releases.

mod backups;
pub(crate) mod import;
pub(crate) mod monitor;
pub(crate) mod render;
mod survey;
mod text;
pub(crate) mod verdict;

#[cfg(test)]
mod tests;
