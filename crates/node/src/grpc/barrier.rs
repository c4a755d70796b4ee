//! The snapshot barrier, which pauses cross-group transactions while a backup opens views of all
//! groups.
//!
//! A barrier locks one key in each group ([`barrier_key`]), which keeps new transactions from
//! preparing there, and waits for those that have prepared. Each lock is a lease, which its group
//! releases after a second without renewal. A task on the acquiring node renews the locks until any
//! node releases them, or the pause reaches its limit. A lapsed lock is never recreated, so a barrier
//! whose locks all exist has held without interruption.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_client::BARRIER_GROUPS_MAX;
use kontiki_kv::command::{Read, Write};
use kontiki_kv::{BarrierStatus, Control, InDoubt, Reply, Txn, TxnId, barrier_key, decode_field};
use kontiki_net::proto::{EndRestResponse, Resting, RestingGroup};
use kontiki_net::{Failure, FailureCode};
use kontiki_replica::{Ask, RETENTION_MILLIS, SessionWrite, Target};
use kontiki_types::{ClientId, ClusterVersion, GroupId, LogTime, Seq, Slot};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Status;

use crate::grpc::service::{KvService, invalid, unexpected};
use crate::runtime::spawn::spawn_task;

/// The polling interval while a group's transactions drain.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The longest that a lock outlasts its last renewal: the lease, and the interval of the leader's
/// scans for lapsed ones.
const EXPIRY: Duration = Duration::from_millis(1250);

/// The interval between renewals, a quarter of the lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

impl KvService {
    /// Establishes the barrier in all groups.
    pub(crate) async fn acquire_barrier(&self) -> Result<Resting, Status> {
        let routing = self.0.local.routing_table();
        let groups = routing.configuration.as_ref().map_or(0, |known| known.groups().count());
        if groups < 2 {
            return Ok(Resting::default());
        }
        if groups > BARRIER_GROUPS_MAX {
            return Err(invalid("too many groups for a snapshot barrier"));
        }
        let keys = routing.key_in_each_group(barrier_key).into_iter();
        let barrier = Resting {
            client_id: self.new_client().to_bytes().to_vec().into(),
            groups: keys.map(|(group, key)| RestingGroup { group: group.0, key }).collect(),
            epoch: routing.epoch().0,
        };
        let locks = self.locks_of(&barrier)?;
        let pause_max = pause_max(self.0.local.settings.request_timeout);
        // A task of its own, which outlives this call and cleans up if the caller disconnects.
        let (established, result) = oneshot::channel();
        spawn_task(hold(locks, Instant::now() + pause_max, established));
        result.await.map_err(|_| unexpected())?.map(|()| barrier)
    }

    /// Releases the barrier, and reports whether it held in all groups until now.
    pub(crate) async fn release_barrier(
        &self,
        barrier: Resting,
    ) -> Result<EndRestResponse, Status> {
        let checks = self.locks_of(&barrier)?.into_iter().map(|lock| async move {
            let is_held = lock.is_held().await;
            lock.release().await;
            is_held
        });
        let mut lasted = true;
        for is_held in checks.collect::<JoinSet<_>>().join_all().await {
            lasted &= is_held?;
        }
        Ok(EndRestResponse { lasted })
    }

    fn locks_of(&self, barrier: &Resting) -> Result<Vec<Arc<GroupLock>>, Status> {
        let client = barrier.client_id.as_ref().try_into().map(ClientId::from_bytes);
        let client = client.map_err(|_| invalid("client_id must have 20 bytes"))?;
        if barrier.groups.len() > BARRIER_GROUPS_MAX {
            return Err(invalid("too many groups for a snapshot barrier"));
        }
        let lock = |RestingGroup { group, key }: &RestingGroup| GroupLock {
            service: Self(Arc::clone(&self.0)),
            group: GroupId(*group),
            key: key.clone(),
            id: TxnId { client, seq: Seq(u64::from(*group) + 1) },
        };
        Ok(barrier.groups.iter().map(lock).map(Arc::new).collect())
    }

    fn new_client(&self) -> ClientId {
        self.0.local.client_id(1 << 63 | self.0.local.registry.next_id())
    }
}

/// Returns how long a node holds a barrier. Even if it crashes at the end, the pause stays within
/// `request_timeout`, unless that is shorter than two leases.
fn pause_max(request_timeout: Duration) -> Duration {
    request_timeout.saturating_sub(EXPIRY).max(request_timeout.min(EXPIRY))
}

/// Takes the locks, reports the result, and renews them until one ends or `deadline` passes.
async fn hold(
    locks: Vec<Arc<GroupLock>>,
    deadline: Instant,
    established: oneshot::Sender<Result<(), Status>>,
) {
    let mut holders = JoinSet::new();
    let result = timeout_at(deadline, lock_all(&locks, &mut holders)).await.unwrap_or_else(|_| {
        Err(conflict("cannot pause cross-group transactions in all groups within request-timeout"))
    });
    let is_established = result.is_ok();
    if established.send(result).is_ok() && is_established {
        // The caller releases the barrier, also if one lock has lapsed.
        if timeout_at(deadline, holders.join_next()).await.is_ok() {
            return;
        }
    }
    drop(holders);
    let releases = locks.into_iter().map(|lock| async move { lock.release().await });
    releases.collect::<JoinSet<_>>().join_all().await;
}

/// Starts a holder for each lock, and returns once all groups have drained.
///
/// The first group is locked alone, so that concurrent barriers queue there instead of deadlocking.
/// The others follow in parallel, since a transaction that meets a barrier aborts. At cluster version
/// 2 it would wait instead, holding locks in earlier groups, so each of those must drain first.
async fn lock_all(locks: &[Arc<GroupLock>], holders: &mut JoinSet<()>) -> Result<(), Status> {
    let Some(first) = locks.first() else { return Ok(()) };
    let parallelism = if first.has_version(ClusterVersion::THIRD) { locks.len() } else { 1 };
    for batch in [&locks[..1]].into_iter().chain(locks[1..].chunks(parallelism)) {
        let (drained, mut results) = mpsc::channel(batch.len());
        for lock in batch {
            holders.spawn(Arc::clone(lock).hold(drained.clone()));
        }
        drop(drained);
        for _ in batch {
            results.recv().await.unwrap_or_else(|| Err(unexpected()))?;
        }
    }
    Ok(())
}

/// A barrier's lock in one group.
struct GroupLock {
    service: KvService,
    group: GroupId,
    key: Bytes,
    id: TxnId,
}

impl GroupLock {
    /// Takes the lock, reports when the group has drained, and returns once the lock has ended.
    async fn hold(self: Arc<Self>, drained: mpsc::Sender<Result<(), Status>>) {
        if let Err(error) = self.acquire().await {
            return drop(drained.send(Err(error)).await);
        }
        let mut renewal = std::pin::pin!(self.renew_until_ended());
        let result = tokio::select! {
            result = self.drain() => result,
            () = &mut renewal => Err(conflict("the snapshot barrier has lapsed")),
        };
        let is_drained = result.is_ok();
        if drained.send(result).await.is_ok() && is_drained {
            renewal.await;
        }
    }

    async fn acquire(&self) -> Result<Reply, Status> {
        let deadline = LogTime(self.service.0.local.log_time().0.saturating_add(RETENTION_MILLIS));
        let txn = Txn { id: self.id, home: Slot::of(&self.key), deadline };
        self.propose(self.id.client, Control::AcquireBarrier(txn, self.key.clone())).await
    }

    /// Waits until no transaction holds locks in the group.
    async fn drain(&self) -> Result<(), Status> {
        loop {
            let (status, has_prepared) = tokio::try_join!(self.status(), self.has_prepared_txns())?;
            if !status.has_older_locks && !has_prepared {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Renews the lease until the lock has been released or has lapsed.
    async fn renew_until_ended(&self) {
        if !self.has_version(ClusterVersion::FIFTH) {
            return sleep(EXPIRY).await;
        }
        let mut due = Instant::now() + RENEWAL_INTERVAL;
        loop {
            sleep_until(due).await;
            due = Instant::now() + RENEWAL_INTERVAL;
            let renewal = self.propose(self.service.new_client(), Control::RenewBarrier(self.id));
            // After an error the lock may still exist, and the next renewal finds out.
            if renewal.await.is_ok_and(|reply| reply != Reply::Ok) {
                return;
            }
        }
    }

    async fn is_held(&self) -> Result<bool, Status> {
        Ok(self.status().await?.barriers.iter().any(|barrier| barrier.txn.id == self.id))
    }

    async fn release(&self) {
        let step = Control::ReleaseBarrier(self.id, self.key.clone());
        // If this fails, the lease lapses.
        drop(self.propose(self.service.new_client(), step).await);
    }

    async fn status(&self) -> Result<BarrierStatus, Status> {
        BarrierStatus::read(&self.read(Read::Unsettled {}).await?).map_err(|_| unexpected())
    }

    async fn has_prepared_txns(&self) -> Result<bool, Status> {
        if !self.has_version(ClusterVersion::THIRD) {
            return Ok(false);
        }
        let Reply::Bulk(bytes) = self.read(Read::InDoubt {}).await? else {
            return Err(unexpected());
        };
        Ok(!decode_field::<InDoubt>(&bytes).map_err(|_| unexpected())?.prepared.is_empty())
    }

    fn has_version(&self, version: ClusterVersion) -> bool {
        let laggard = self.service.0.local.routing_table().laggard;
        laggard.is_none_or(|laggard| laggard.level >= version)
    }

    async fn read(&self, read: Read) -> Result<Reply, Status> {
        self.service.ask(Target::Group(self.group), Ask::Read(read)).await
    }

    /// Proposes a control entry as the only request of `client` in the group.
    async fn propose(&self, client: ClientId, step: Control) -> Result<Reply, Status> {
        let (slot, now) = (Slot::of(&self.key), self.service.0.local.log_time());
        let write = SessionWrite::new(&Write::from(step), client, self.id.seq, Seq(1), slot, now);
        self.service.ask(Target::Group(self.group), Ask::Write(write)).await
    }
}

fn conflict(message: &str) -> Status {
    Failure::may_retry(FailureCode::Conflict, message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_leaves_time_for_an_abandoned_lease_to_lapse() {
        let limit = |millis| pause_max(Duration::from_millis(millis)).as_millis();
        assert_eq!([500, 2000, 5000, 30_000].map(limit), [500, 1250, 3750, 28_750]);
    }
}
