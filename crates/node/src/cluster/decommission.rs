//! Operator requests that remove a node from the roster, or let it return.

use std::time::Duration;

use kontiki_net::{Failure, FailureCode};
use kontiki_replica::membership::{NodeState, Planner, RosterChange};
use kontiki_types::NodeId;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::input::Input;
use crate::shared::LocalNode;

/// The time for which a call waits, and the interval at which it repeats its request.
const WAIT_MAX: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the planner on the node's current view.
pub(super) async fn planner(node: &LocalNode) -> Result<Planner, Status> {
    let report = node.status_report().await;
    Ok(report.ok_or_else(|| Status::unavailable("the node is stopping"))?.planner)
}

/// Decommissions a node. If its replicas are still moving after [`WAIT_MAX`], the call fails with an
/// unknown outcome, and the removal continues.
pub(super) async fn decommission(node: &LocalNode, id: NodeId) -> Result<(), Status> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let (planner, routing) = (planner(node).await?, node.routing_table());
        let state = planner.roster().state(id);
        match state {
            // A new node with a removed id may be about to be listed.
            Some(NodeState::Removed) if !routing.nodes.contains_key(&id) => return Ok(()),
            Some(NodeState::Active) => planner
                .check_decommission(id)
                .map_err(|reason| Failure::not_applied(FailureCode::Conflict, reason))?,
            _ => {}
        }
        if state != Some(NodeState::Leaving) {
            request(node, (id, RosterChange::Decommission), deadline)?;
        } else if Instant::now() >= deadline {
            let groups = routing.groups.values().filter(|group| group.nodes.contains(&id)).count();
            let down = routing.nodes.iter().filter(|(other, (_, alive))| **other != id && !alive);
            let down: Vec<_> = down.map(|(other, _)| format!("; node {other} is down")).collect();
            let down = down.concat();
            let message = format!("node {id} is leaving, and still votes in {groups} groups{down}");
            return Err(Failure::unknown(FailureCode::Timeout, message).into());
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Cancels or lifts a node's removal. Returns whether there was one.
pub(super) async fn recommission(node: &LocalNode, id: NodeId) -> Result<bool, Status> {
    let (deadline, mut was_removed) = (Instant::now() + WAIT_MAX, false);
    while let Some(NodeState::Leaving | NodeState::Removed) =
        planner(node).await?.roster().state(id)
    {
        was_removed = true;
        request(node, (id, RosterChange::Recommission), deadline)?;
        sleep(RETRY_INTERVAL).await;
    }
    Ok(was_removed)
}

fn request(
    node: &LocalNode,
    (id, change): (NodeId, RosterChange),
    deadline: Instant,
) -> Result<(), Failure> {
    if Instant::now() >= deadline {
        let message = "the cluster has not committed the change\n\
                       hint: `kontiki cluster status` shows whether it has a majority";
        return Err(Failure::unknown(FailureCode::NoLeader, message));
    }
    node.events.send(Input::ChangeRoster(id, change));
    Ok(())
}
