//! The snapshot barrier, which pauses cross-group transactions while a backup opens views of all
//! groups.
//!
//! A barrier locks one key in each group. While it holds that lock, no
//! transaction can start locking keys in the group ([`barrier_key`]).
//! Groups are locked in order, each after the transactions that held locks in the previous group
//! have finished. Those transactions need only later groups, so there is no deadlock. If the
//! barrier's owner disappears, each group releases it after a second.

use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::{Read, Write};
use kontiki_kv::{BarrierStatus, Control, InDoubt, Reply, Txn, TxnId, barrier_key, decode_field};
use kontiki_net::proto::{EndRestResponse, Resting, RestingGroup};
use kontiki_net::{Failure, FailureCode};
use kontiki_replica::{Ask, RETENTION_MILLIS, SessionWrite, Target};
use kontiki_types::{ClientId, ClusterVersion, GroupId, LogTime, Seq, Slot};
use tonic::Status;

use crate::grpc::service::{KvService, invalid, unexpected};

/// The polling interval while a group's transactions drain.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The maximum number of polls. The barrier expires soon after that anyway.
const POLLS_MAX: usize = 400;

/// The maximum number of groups. With a thousand, the first lock would expire before the last is
/// taken.
const GROUPS_MAX: usize = 128;

impl KvService {
    /// Establishes the barrier in all groups.
    pub(crate) async fn acquire_barrier(&self) -> Result<Resting, Status> {
        let routing = self.0.local.routing_table();
        let groups = routing.data_groups().count();
        if !routing.is_sharded() || groups < 2 {
            return Ok(Resting::default());
        }
        if groups > GROUPS_MAX {
            return Err(invalid("too many groups for a snapshot barrier"));
        }
        let client = self.0.local.client_id(1 << 63 | self.0.local.registry.next_id());
        let client_id = client.to_bytes().to_vec().into();
        let mut barrier = Resting { client_id, groups: Vec::new(), epoch: routing.epoch().0 };
        for (group, key) in routing.key_in_each_group(barrier_key) {
            match self.lock_group(client, group, key).await {
                Ok(group) => barrier.groups.push(group),
                Err(error) => {
                    self.release_barrier(barrier).await?;
                    return Err(error);
                }
            }
        }
        Ok(barrier)
    }

    /// Locks a group's barrier key, and waits for its other transactions to finish.
    async fn lock_group(
        &self,
        client: ClientId,
        group: GroupId,
        key: Bytes,
    ) -> Result<RestingGroup, Status> {
        let id = barrier_txn_id(client, group);
        let deadline = LogTime(self.0.local.log_time().0.saturating_add(RETENTION_MILLIS));
        let txn = Txn { id, home: Slot::of(&key), deadline };
        self.propose_step(id, group, Control::AcquireBarrier(txn, key.clone())).await?;
        for _ in 0..POLLS_MAX {
            if !self.barrier_status(group).await?.has_older_locks
                && !self.has_prepared_txns(group).await?
            {
                return Ok(RestingGroup { group: group.0, key });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let message = "timed out waiting for cross-group transactions to finish";
        Err(Failure::may_retry(FailureCode::Conflict, message).into())
    }

    /// Releases the barrier, and reports whether it held in all groups until now.
    pub(crate) async fn release_barrier(
        &self,
        Resting { client_id, groups, .. }: Resting,
    ) -> Result<EndRestResponse, Status> {
        let client = client_id.as_ref().try_into().map(ClientId::from_bytes);
        let client = client.map_err(|_| invalid("client_id must have 20 bytes"))?;
        let mut lasted = true;
        for RestingGroup { group, .. } in &groups {
            let id = barrier_txn_id(client, GroupId(*group));
            let barriers = self.barrier_status(GroupId(*group)).await?.barriers;
            lasted &= barriers.iter().any(|barrier| barrier.txn.id == id);
        }
        let releaser = self.0.local.client_id(1 << 63 | self.0.local.registry.next_id());
        for RestingGroup { group, key } in groups {
            let group = GroupId(group);
            let step = Control::ReleaseBarrier(barrier_txn_id(client, group), key);
            // If this fails, the group releases the lock on its own.
            drop(self.propose_step(barrier_txn_id(releaser, group), group, step).await);
        }
        Ok(EndRestResponse { lasted })
    }

    async fn barrier_status(&self, group: GroupId) -> Result<BarrierStatus, Status> {
        let reply = self.ask(Target::Group(group), Ask::Read(Read::Unsettled {})).await?;
        BarrierStatus::read(&reply).map_err(|_| unexpected())
    }

    async fn has_prepared_txns(&self, group: GroupId) -> Result<bool, Status> {
        if self
            .0
            .local
            .routing_table()
            .laggard
            .is_some_and(|laggard| laggard.level < ClusterVersion::THIRD)
        {
            return Ok(false);
        }
        let reply = self.ask(Target::Group(group), Ask::Read(Read::InDoubt {})).await?;
        let Reply::Bulk(bytes) = reply else { return Err(unexpected()) };
        Ok(!decode_field::<InDoubt>(&bytes).map_err(|_| unexpected())?.prepared.is_empty())
    }

    /// Proposes a transaction step to a group, under a one-time request id.
    async fn propose_step(&self, id: TxnId, to: GroupId, step: Control) -> Result<Reply, Status> {
        let (write, now) = (Write::from(step), self.0.local.log_time());
        let write = SessionWrite::new(&write, id.client, id.seq, Seq(1), write.home_slot(), now);
        self.ask(Target::Group(to), Ask::Write(write)).await
    }
}

/// Returns the id of the barrier's transaction in a group.
fn barrier_txn_id(client: ClientId, group: GroupId) -> TxnId {
    TxnId { client, seq: Seq(u64::from(group.0) + 1) }
}
