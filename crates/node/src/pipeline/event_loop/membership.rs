//! The core's membership events.

use kontiki_apply::Task;
use kontiki_replica::membership::{MembershipEvent, NodeState};
use kontiki_replica::ownership::{CONTROLLER, InitialOwnership};
use kontiki_replica::{ChangeKind, FIRST_GROUP};
use tracing::{error, info, warn};

use super::{EventLoop, LoopExit, change};
use crate::audit::Actor;
use crate::pipeline::apply::{StageRequest, Work};
use crate::recorder::journal::EventKind;

impl EventLoop {
    pub(super) fn dispatch_membership_events(&mut self) -> Option<LoopExit> {
        for event in self.core.take_membership_events() {
            match event {
                MembershipEvent::Save(bytes) => drop(self.membership_state.send_replace(bytes)),
                MembershipEvent::Stale(proof) => {
                    error!(
                        proof,
                        "the data directory is a stale copy; it neither votes nor serves"
                    );
                    return Some(LoopExit::Stale(proof));
                }
                MembershipEvent::ChangeStarted(group, kind) => {
                    info!(%group, ?kind, "changing the group to match its desired placement");
                }
                MembershipEvent::ChangeCompleted(group, kind) => {
                    change::journal(&self.node.local, group, kind);
                    let action = match kind {
                        ChangeKind::Add(..) => "add-replica",
                        ChangeKind::Remove(_) => "remove-replica",
                        ChangeKind::Transfer(_) => continue,
                    };
                    let details = format!("group {group}, node {}", kind.node());
                    self.node.local.audit.record(Actor::Node, &[action, &details]);
                }
                MembershipEvent::NodeChanged(node, state) => {
                    info!(%node, ?state, "roster changed");
                    let predicate = match state {
                        NodeState::Active => "joined",
                        NodeState::Leaving => "is leaving",
                        NodeState::Removed => "was removed from",
                        _ => "has left, and may rejoin",
                    };
                    // The console merges the journals of all nodes.
                    let mut running = self.core.nodes().into_iter().filter(|(_, alive)| *alive);
                    if running.next().is_some_and(|(first, _)| first.id == self.node.local.id) {
                        let text = format!("Node {node} {predicate} the cluster.");
                        self.node.local.recorder.journal().record(EventKind::Membership, text);
                    }
                }
                MembershipEvent::BootstrapController(member, voters) => {
                    info!(%member, "bootstrapping the controller");
                    let (group, nodes) =
                        (CONTROLLER, voters.iter().map(|voter| voter.node).collect());
                    let beginning =
                        InitialOwnership::AdoptingController { group: FIRST_GROUP, nodes };
                    self.apply.request(StageRequest::InitialVoters { group, voters });
                    self.apply.submit(vec![Work::Task(Task::Begin { group, member, beginning })]);
                }
                MembershipEvent::Decided(text) => {
                    warn!("{text}");
                    self.node.local.recorder.journal().record(EventKind::Membership, text);
                }
                _ => {}
            }
        }
        None
    }
}
