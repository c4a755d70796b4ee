//! The entries of transaction recovery, cleanup and snapshot barriers.

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::{Reply, Store};

use super::Machine;
use super::write::Completed;
use crate::{MachineError, TxnCounts};
use kontiki_commands::command::txn::barrier::Barrier;
use kontiki_commands::command::txn::protocol::{Control, Txn};
use kontiki_commands::{TxnId, Values, WITHDRAWN};

/// The digest of an abort record, which has no command.
const ABORT_DIGEST: u64 = 0;

impl<S: Store> Machine<S> {
    /// Returns the number of changes to the lock table and commit records since the machine was
    /// opened.
    pub fn txn_changes(&self) -> u64 {
        self.state.locks.total_changes()
    }

    /// Returns the statistics of cross-group transactions since the machine was opened.
    pub fn txn_counts(&self) -> TxnCounts {
        self.state.locks.total_counts()
    }

    /// Executes a control entry. The caller has checked ownership and locks.
    pub(crate) fn apply_control(&mut self, control: Control) -> Result<Reply, MachineError> {
        let (now, overlay) = (self.state.tables.log_time, &mut self.overlay);
        match control {
            Control::Query(txn) => return self.abort_txn(txn),
            Control::Forget { id, .. } => self.state.locks.forget(id, overlay),
            Control::AcquireBarrier(txn, key) => {
                self.state.locks.acquire_barrier(Barrier { txn, key, since: now }, overlay);
                return Ok(Values(vec![None]).reply());
            }
            Control::ReleaseBarrier(id, _) => self.state.locks.release_barrier(id, now, overlay),
            Control::RenewBarrier(id) => {
                let is_held = self.state.locks.renew_barrier(id, now, overlay);
                return Ok(if is_held { Reply::Ok } else { Reply::Nil });
            }
            other => unreachable!("no rule applies {other:?}"),
        }
        Ok(Reply::Ok)
    }

    /// Aborts a transaction unless it has committed. The abort record is a completion record under
    /// the transaction id, which fences a late commit.
    fn abort_txn(
        &mut self,
        Txn { id, coordinator_slot: slot, deadline }: Txn,
    ) -> Result<Reply, MachineError> {
        let (now, TxnId { client, seq }) = (self.state.tables.log_time, id);
        let session = self.state.tables.clients.get_or_create(client);
        let may_commit = seq >= session.low(now) && now <= deadline;
        let is_committed = self.state.locks.is_committed(id);
        let has_commit_record = Reply::Integer(is_committed.into());
        match session.record(seq, slot, now).map(|record| (record.digest, record.reply.clone())) {
            Some((ABORT_DIGEST, _)) if is_committed => {
                self.report_contradiction(id, "both a commit record and an abort record");
            }
            Some((ABORT_DIGEST, _)) => {}
            Some((_, recorded)) => {
                return Ok(Reply::Array(vec![
                    has_commit_record,
                    self.load_reply(&recorded, client, seq, slot)?,
                ]));
            }
            None if is_committed => return Ok(Reply::Array(vec![has_commit_record])),
            None if may_commit && !injected(InjectedBug::WithdrawnWithoutTrace) => {
                let digest = ABORT_DIGEST;
                let completed = Completed { seq, slot, deadline, digest, reply: &Reply::Nil };
                self.complete(client, None, completed, now);
            }
            None => {}
        }
        Ok(Reply::Integer(WITHDRAWN))
    }
}
