//! The lifecycle of a node, as its HTTP server sees it.

use std::sync::Arc;

use crate::health::monitor::HealthMonitor;
use crate::shared::Shared;

/// The node's phase. The server starts first, so that it can answer probes while the node waits to
/// bootstrap.
#[derive(Clone)]
pub(crate) enum Phase {
    /// The node is not running yet, for this reason.
    Starting(String),
    Running(Arc<Shared>, HealthMonitor),
}
