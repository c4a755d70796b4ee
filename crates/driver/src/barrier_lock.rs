//! A snapshot barrier's lock in one group, and the entries that take, renew and release it.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::barrier::barrier_key;
use kontiki_commands::command::txn::protocol::{Control, Txn};
use kontiki_routing::{RETENTION_MILLIS, RequestBody, SessionWrite};
use kontiki_types::{ClientId, GroupId, LogTime, Seq, Slot};

use crate::context::Context;

/// The time without progress after which a barrier is released, so that a silent group or client
/// stops the writes of the other groups for less than a second.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(750);

#[derive(Clone)]
pub(crate) struct BarrierLock {
    pub(crate) group: GroupId,
    pub(crate) key: Bytes,
    pub(crate) id: TxnId,
}

impl BarrierLock {
    pub(crate) fn new(client: ClientId, group: GroupId, key: Bytes) -> Self {
        Self { group, key, id: TxnId { client, seq: Seq(u64::from(group.0) + 1) } }
    }

    /// Returns the locks of the barrier `client` in all groups that own slots.
    pub(crate) fn in_each_group(client: ClientId, context: &Context) -> Vec<Self> {
        let keys = context.routing.key_in_each_group(barrier_key).into_iter();
        keys.map(|(group, key)| Self::new(client, group, key)).collect()
    }

    pub(crate) fn acquire(&self, context: &Context) -> RequestBody {
        let deadline = LogTime(context.log_time().0.saturating_add(RETENTION_MILLIS));
        let txn = Txn { id: self.id, coordinator_slot: Slot::of(&self.key), deadline };
        self.propose(context, self.id.client, Control::AcquireBarrier(txn, self.key.clone()))
    }

    pub(crate) fn renew(&self, context: &mut Context) -> RequestBody {
        let client = context.new_session();
        self.propose(context, client, Control::RenewBarrier(self.id))
    }

    pub(crate) fn release(&self, context: &mut Context) -> RequestBody {
        let client = context.new_session();
        self.propose(context, client, Control::ReleaseBarrier(self.id, self.key.clone()))
    }

    /// Wraps a control entry as the only request of `client` in the group.
    fn propose(&self, context: &Context, client: ClientId, control: Control) -> RequestBody {
        let (write, slot, now) = (Write::from(control), Slot::of(&self.key), context.log_time());
        RequestBody::Write(SessionWrite::new(&write, client, self.id.seq, Seq(1), slot, now))
    }
}
