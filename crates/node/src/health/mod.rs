//! The polls behind the health verdict.
//!
//! The node that is asked polls every node's status ([`monitor`]), and [`kontiki_health`] computes
//! the verdict from the responses. It needs no majority.

mod backups;
pub(crate) mod import;
pub(crate) mod monitor;
