//! Disconnection of the clients of a partitioned node.
//!
//! Most Sentinel clients ask for the master again only when their connection closes. They cannot be
//! told from other clients, and may still be on any earlier master. So once Sentinel is in use, every
//! node that is cut off closes all its Redis connections.

use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::command::reaches_majority;
use crate::metadata::value;
use crate::shared::ControlPlane;

/// The interval between checks for a partition.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The consecutive checks that must fail. A node that resumes after a stall has had no recent
/// contact either, but regains it at once.
const FAILED_CHECKS_MIN: u32 = 3;

/// The pause before disconnecting the clients that came back because no other master was named yet.
/// It gives the requests of other clients the time to fail with an explanation.
const REPEAT_PAUSE: Duration = Duration::from_secs(10);

/// Closes all Redis connections whenever the node is cut off. Never returns.
pub(super) async fn disconnect_clients(node: &ControlPlane) {
    let _ = node.metadata.changes().wait_for(|it| value(it.own.master) != 0).await;
    let mut failed_checks = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let routing = node.local.routing_table();
        let is_cut_off = !reaches_majority(&routing) && routing.unserved().is_some();
        failed_checks = if is_cut_off { FAILED_CHECKS_MIN.min(failed_checks + 1) } else { 0 };
        let (connections, ..) = node.local.registry.counts();
        if failed_checks == FAILED_CHECKS_MIN && connections > 0 {
            warn!(
                connections,
                "no majority is reachable: closing connections for Sentinel failover"
            );
            node.local.registry.kill_all();
            failed_checks = 0;
            sleep(REPEAT_PAUSE).await;
        }
    }
}
