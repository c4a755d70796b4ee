//! Recording and logging of election events.

use kontiki_console::raft::objection_name;
use kontiki_raft::{ElectionEvent, ElectionStep};
use kontiki_types::GroupId;
use tracing::info;

use crate::recorder::journal::EventKind;
use crate::runtime::clock;
use crate::shared::LocalNode;

pub(crate) fn record(node: &LocalNode, group: GroupId, event: ElectionEvent) {
    node.recorder.elections().record(group, clock::wall_clock(), event);
    let (id, term) = (node.id, event.term);
    let journal = |text| node.recorder.journal().record(EventKind::Election, text);
    match event.step {
        // Pre-votes are not logged, since a replica without a majority repeats them endlessly.
        ElectionStep::Voted { candidate, is_pre_vote: false, objection } => {
            let candidate = candidate.node.0;
            match objection.map(objection_name) {
                None => info!(%group, %term, candidate, "vote granted"),
                Some(reason) => info!(%group, %term, candidate, reason, "vote refused"),
            }
        }
        ElectionStep::Won => {
            journal(format!("Node {id} became the leader of group {group} in term {term}."))
        }
        ElectionStep::SteppedDown => journal(format!(
            "Node {id} stepped down as the leader of group {group} in term {term}."
        )),
        _ => {}
    }
}
