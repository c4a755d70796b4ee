//! Membership changes and leadership transfers that the core is working on.

use kontiki_replica::{ChangeFailure, ChangeKind};
use kontiki_types::GroupId;
use tokio::sync::oneshot;

use crate::recorder::journal::EventKind;
use crate::shared::LocalNode;

pub(super) struct PendingChange {
    pub(super) group: GroupId,
    pub(super) kind: ChangeKind,
    pub(super) done: oneshot::Sender<Result<(), ChangeFailure>>,
}

impl PendingChange {
    /// Reports the result to the caller, and a changed membership to the journal.
    pub(super) fn complete(self, result: Result<(), ChangeFailure>, node: &LocalNode) {
        if result.is_ok() {
            journal(node, self.group, self.kind);
        }
        let _ = self.done.send(result);
    }
}

/// Records a completed membership change for the console.
pub(super) fn journal(node: &LocalNode, group: GroupId, kind: ChangeKind) {
    let text = match kind {
        ChangeKind::Add(id, _) => format!("Node {id} became a voter of group {group}."),
        ChangeKind::Remove(id) => format!("Node {id} was removed from group {group}."),
        ChangeKind::Transfer(_) => return,
    };
    node.recorder.journal().record(EventKind::Membership, text);
}
