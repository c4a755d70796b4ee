//! Clients that check the guarantees which a history of requests and replies cannot show: those of
//! pub/sub, client-side caches, Sentinel, backups, `KEYS`, rights and settings. A scenario runs them
//! beside its own workload.

mod backup;
mod caching;
mod keyspace;
mod link;
mod pubsub;
mod rights;
mod sentinel;
mod settings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::invariants::Checked;
use crate::random::Random;
use crate::store_cluster::StoreCluster;
use backup::BackupClients;
use caching::CachingClients;
use keyspace::KeyspaceClients;
use link::Turn;
use pubsub::PubSubClients;
use rights::RightsClients;
use sentinel::SentinelClients;
use settings::SettingsClient;

/// The time in which a quiet store must fulfil all guarantees. It spans two gossip intervals, since
/// only gossip reveals the loss of a node's last messages.
pub(crate) const SETTLE_WITHIN: Duration = Duration::from_secs(15);

/// The kinds of clients that a seed has chosen.
pub(crate) struct GuaranteeClients {
    pubsub: Option<PubSubClients>,
    caching: Option<CachingClients>,
    sentinel: Option<SentinelClients>,
    backup: Option<BackupClients>,
    keyspace: Option<KeyspaceClients>,
    rights: Option<RightsClients>,
    settings: Option<SettingsClient>,
    random: Random,
    is_active: bool,
}

impl GuaranteeClients {
    /// Includes each kind of client with a probability of `permille`.
    pub(crate) fn new(cluster: &mut StoreCluster, permille: u64, mut random: Random) -> Self {
        Self {
            pubsub: random.chance(permille).then(|| PubSubClients::new(cluster, &mut random)),
            caching: random.chance(permille).then(CachingClients::default),
            sentinel: random.chance(permille).then(SentinelClients::default),
            backup: random.chance(permille).then(BackupClients::default),
            keyspace: random.chance(permille).then(KeyspaceClients::default),
            rights: random.chance(permille).then(RightsClients::default),
            settings: (random.chance(permille) && !cluster.has_maxmemory()).then(Default::default),
            random,
            is_active: true,
        }
    }

    /// Creates only Sentinel clients, which do not delay other requests.
    pub(crate) fn sentinel_only(cluster: &mut StoreCluster, random: Random) -> Self {
        Self { sentinel: Some(SentinelClients::default()), ..Self::new(cluster, 0, random) }
    }

    /// Creates only the clients that change rights and settings.
    pub(crate) fn administrators(cluster: &mut StoreCluster, random: Random) -> Self {
        let (rights, settings) = (Some(Default::default()), Some(Default::default()));
        Self { rights, settings, ..Self::new(cluster, 0, random) }
    }

    /// Lets a backup client stall for longer than a snapshot barrier lasts.
    pub(crate) fn with_stalling_backups(mut self) -> Self {
        self.backup.iter_mut().for_each(|backup| backup.may_stall = true);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pubsub.is_none()
            && self.caching.is_none()
            && self.sentinel.is_none()
            && self.backup.is_none()
            && self.keyspace.is_none()
            && self.rights.is_none()
            && self.settings.is_none()
    }

    /// Checks the replies since the last call, and sends the next requests. Call it about every 50 ms.
    pub(crate) fn tick(&mut self, cluster: &mut StoreCluster) -> Checked {
        let turn = &mut Turn::new(cluster, &mut self.random, self.is_active);
        self.pubsub.iter_mut().try_for_each(|clients| clients.tick(turn))?;
        self.caching.iter_mut().for_each(|clients| clients.tick(turn));
        self.sentinel.iter_mut().try_for_each(|clients| clients.tick(turn))?;
        self.rights.iter_mut().try_for_each(|clients| clients.tick(turn))?;
        self.settings.iter_mut().for_each(|client| client.tick(turn));
        self.keyspace.iter_mut().try_for_each(|clients| clients.tick(turn))?;
        self.backup.iter_mut().try_for_each(|clients| clients.tick(turn))
    }

    /// Stops the writes, so that the store becomes quiet.
    pub(crate) fn stop(&mut self) {
        self.is_active = false;
    }

    /// Checks the guarantees that hold at most [`SETTLE_WITHIN`] after [`Self::stop`].
    pub(crate) fn check_settled(&self, cluster: &StoreCluster) -> Checked {
        self.pubsub.iter().try_for_each(|clients| clients.check_settled(cluster))?;
        self.caching.iter().try_for_each(CachingClients::check_settled)?;
        self.sentinel.iter().try_for_each(SentinelClients::check_settled)?;
        self.settings.iter().try_for_each(|client| client.check_settled(cluster))?;
        self.keyspace.iter().try_for_each(KeyspaceClients::check_settled)?;
        self.backup.iter().try_for_each(BackupClients::check_settled)
    }

    /// Ends all clients. Their connections stay open, but idle.
    pub(crate) fn finish(&mut self) {
        (self.pubsub, self.caching, self.sentinel, self.backup) = (None, None, None, None);
        (self.keyspace, self.rights, self.settings) = (None, None, None);
    }

    /// Checks that each Sentinel client was served in the last `time`.
    pub(crate) fn check_sentinel_served(&self, cluster: &StoreCluster, time: Duration) -> Checked {
        self.sentinel.iter().try_for_each(|clients| clients.check_served(cluster.now(), time))
    }
}
