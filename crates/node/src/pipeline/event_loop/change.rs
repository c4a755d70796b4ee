//! Membership changes and leadership transfers that the core is working on.

use kontiki_replica::{ChangeFailure, ChangeKind};
use kontiki_types::GroupId;
use tokio::sync::oneshot;

use crate::recorder::journal::EventKind;
use crate::shared::Shared;

pub(super) struct PendingChange {
    pub(super) group: GroupId,
    pub(super) kind: ChangeKind,
    pub(super) done: oneshot::Sender<Result<(), ChangeFailure>>,
}

impl PendingChange {
    /// Reports the result to the caller, and a changed membership to the journal.
    pub(super) fn complete(self, result: Result<(), ChangeFailure>, node: &Shared) {
        let Self { group, kind, done } = self;
        let journal = |text| node.recorder.journal().record(EventKind::Membership, text);
        match (&result, kind) {
            (Ok(()), ChangeKind::Add(id, _)) => {
                journal(format!("Node {id} became a voter of group {group}."))
            }
            (Ok(()), ChangeKind::Remove(id)) => {
                journal(format!("Node {id} was removed from group {group}."))
            }
            _ => {}
        }
        let _ = done.send(result);
    }
}
