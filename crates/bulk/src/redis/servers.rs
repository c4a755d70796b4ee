//! The servers that a scan covers, with the evidence that it was complete.
//!
//! Invariants
//! - A server is checked on the connection that scans it, before and after the scan. Another
//!   connection to the same address may reach another server.
//! - A cluster node counts only if it has the expected node id, and no key has moved to or from it
//!   between those checks.
//! - All primaries of a whole cluster report the same slot map, which covers every slot.

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_types::SLOTS;

use super::connection::{Connection, RESHARDING_HINT};
use super::shard::{Shard, SlotMap};
use super::source::Source;

pub(crate) const REPLICA_HINT: &str =
    "hint: name its primary, or wait until INFO shows master_link_status:up";

/// The servers that a scan covers.
pub(crate) enum Servers {
    /// One pinned server, and the connection on which it was examined.
    Single {
        server: Box<Source>,
        redis: Box<Connection>,
        shard: Option<Shard>,
        is_unsynchronized_replica: bool,
    },
    /// All primaries of a Redis Cluster, with their node ids.
    Cluster { primaries: Vec<(String, Source)>, slot_map: SlotMap },
}

impl Servers {
    /// Examines the server that `source` reaches, or all primaries of its cluster. A cluster node
    /// stands alone only if it names no other primary.
    pub(crate) async fn find(source: &Source, requires_cluster: bool) -> Result<Self> {
        let mut redis = source.connect().await?;
        let info = redis.info_if_available("default").await?;
        if requires_cluster && !info.is_kontiki() {
            return Self::find_primaries(source, Shard::of_node(&mut redis).await?).await;
        }
        let shard = match Shard::of(&mut redis, &info).await? {
            Some(seed) if seed.knows_other_primaries() => {
                return Self::find_primaries(source, seed).await;
            }
            shard => shard,
        };
        if let Some(shard) = &shard {
            ensure!(shard.slot_count() != Some(0), "{source} is a cluster node without slots");
            ensure!(!shard.is_migrating, "{source} is migrating a slot\n{RESHARDING_HINT}");
        }
        let is_unsynchronized_replica = info.is_unsynchronized_replica();
        let server = Box::new(source.pinned_to(info.get("run_id").filter(|_| !info.is_kontiki())));
        Ok(Self::Single { server, redis: Box::new(redis), shard, is_unsynchronized_replica })
    }

    async fn find_primaries(source: &Source, seed: Shard) -> Result<Self> {
        let count: usize = seed.slot_map.values().flatten().map(ExactSizeIterator::len).sum();
        ensure!(
            count == usize::from(SLOTS),
            "the cluster's primaries serve {count} of {SLOTS} slots\n{RESHARDING_HINT}"
        );
        let mut primaries = Vec::new();
        for id in seed.slot_map.keys() {
            let announced = seed.addresses.get(id).and_then(|address| source.peer(address));
            // Behind NAT, or if it has never met another node, the seed has only its URL.
            let url = (seed.id.as_ref() == Some(id)).then(|| source.clone());
            let mut found = Err(anyhow!("the primary {id} announces no address"));
            for address in announced.into_iter().chain(url) {
                found = pin_primary(&address, id, &seed.slot_map).await;
                if found.is_ok() {
                    break;
                }
            }
            primaries.push((id.clone(), found?));
        }
        Ok(Self::Cluster { primaries, slot_map: seed.slot_map })
    }

    /// Returns the shard of a server that is scanned without the rest of its cluster.
    pub(crate) fn only_shard(&self) -> Option<&Shard> {
        let Self::Single { shard, .. } = self else { return None };
        shard.as_ref().filter(|shard| shard.slot_count() != Some(usize::from(SLOTS)))
    }

    /// Returns whether the server is a replica that may lack any number of its primary's keys.
    pub(crate) fn is_unsynchronized_replica(&self) -> bool {
        matches!(self, Self::Single { is_unsynchronized_replica: true, .. })
    }

    /// Calls `scan` with each server, and a connection to it.
    ///
    /// # Errors
    /// Also fails if a slot migration, a failover or a resynchronization may have hidden keys.
    pub(crate) async fn scan(
        &mut self,
        mut scan: impl AsyncFnMut(&Source, &mut Connection) -> Result<()>,
    ) -> Result<()> {
        match self {
            Self::Single { server, redis, shard, is_unsynchronized_replica } => {
                scan(server, redis).await?;
                let info = redis.info_if_available("default").await?;
                ensure!(
                    *is_unsynchronized_replica || !info.is_unsynchronized_replica(),
                    "{} became an unsynchronized replica during the scan\n{REPLICA_HINT}",
                    redis.address
                );
                if let Some(before) = shard {
                    let after = Shard::of(redis, &info).await?.unwrap_or_default();
                    ensure_unchanged(redis, before, &after)?;
                }
            }
            Self::Cluster { primaries, slot_map } => {
                for (id, address) in primaries {
                    let (mut redis, before) = connect_primary(address, id, slot_map).await?;
                    scan(address, &mut redis).await?;
                    let after = Shard::of_node(&mut redis).await?;
                    ensure_unchanged(&redis, &before, &after)?;
                }
            }
        }
        Ok(())
    }
}

/// Checks a primary, and pins its process. After a restart it has the same node id, but may be empty.
async fn pin_primary(address: &Source, id: &str, slot_map: &SlotMap) -> Result<Source> {
    let (mut redis, _) = connect_primary(address, id, slot_map).await?;
    Ok(address.pinned_to(redis.info_if_available("server").await?.get("run_id")))
}

/// Connects to the primary `id`, which must agree with `slot_map`.
async fn connect_primary(
    address: &Source,
    id: &str,
    slot_map: &SlotMap,
) -> Result<(Connection, Shard)> {
    let mut redis =
        address.probe().await.with_context(|| format!("cannot reach the primary {id}"))?;
    let shard = Shard::of_node(&mut redis).await?;
    let actual = shard.id.as_deref().unwrap_or_default();
    ensure!(
        actual == id,
        "{address} reaches the node {actual} instead of {id}\nhint: each primary must announce an \
         address of its own; see cluster-announce-ip"
    );
    ensure!(!shard.is_migrating, "{address} is migrating a slot\n{RESHARDING_HINT}");
    ensure!(
        shard.slot_map == *slot_map,
        "{address} reports other slot owners than the first node\n{RESHARDING_HINT}"
    );
    Ok((redis, shard))
}

fn ensure_unchanged(redis: &Connection, before: &Shard, after: &Shard) -> Result<()> {
    ensure!(
        before.is_unchanged_in(after),
        "slots moved during the scan of {}\n{RESHARDING_HINT}",
        redis.address
    );
    Ok(())
}
