//! The shards of a Redis Cluster, each of which has a part of the keys.

use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};
use kontiki_terminal::progress::notice;
use kontiki_types::{SLOTS, Slot};

use super::connection::{Info, bulk};
use super::source::Source;

pub(crate) const WHOLE_CLUSTER_HINT: &str =
    "hint: stop the writers, and import all shards with `kontiki import URL --cluster`";

const RESHARDING_HINT: &str =
    "hint: a scan can miss moving keys; run this again once `redis-cli --cluster check` passes";

/// The servers that a scan covers.
pub(crate) struct Servers {
    pub(crate) all: Vec<Source>,
    /// The shard of a server that is scanned without the rest of its cluster.
    pub(crate) only_shard: Option<Shard>,
    /// The shard of each primary of a whole cluster.
    shards: Vec<Shard>,
}

impl Servers {
    /// Returns `source`, or all primaries of its cluster.
    pub(crate) async fn find(source: &Source, is_whole_cluster: bool) -> Result<Self> {
        if !is_whole_cluster {
            return Ok(Self {
                all: vec![source.clone()],
                only_shard: Shard::of(source).await?,
                shards: Vec::new(),
            });
        }
        let seed = Shard::stable(source).await?;
        let peer = |text: &String| {
            Some(source.peer(text.split('@').next()?.rsplit_once(':')?, text.split(',').nth(1)))
        };
        let mut all: Vec<Source> = seed.others.iter().filter_map(peer).collect();
        all.extend((seed.slot_count() > Some(0)).then(|| source.clone()));
        let mut shards = Vec::new();
        for primary in &all {
            shards.push(Shard::stable(primary).await?);
        }
        let count: usize = shards.iter().filter_map(Shard::slot_count).sum();
        ensure!(
            count == usize::from(SLOTS),
            "the cluster's primaries serve {count} of {SLOTS} slots\n{RESHARDING_HINT}"
        );
        Ok(Self { all, only_shard: None, shards })
    }

    /// Fails if slots have changed their primary since [`Servers::find`].
    pub(crate) async fn ensure_unchanged(&self) -> Result<()> {
        for (primary, before) in self.all.iter().zip(&self.shards) {
            ensure!(
                Shard::stable(primary).await?.slots == before.slots,
                "the slots of {primary} changed during the scan\n{RESHARDING_HINT}"
            );
        }
        Ok(())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Shard {
    /// The slots that the source serves, or `None` if it forbids `CLUSTER NODES`.
    slots: Option<Vec<RangeInclusive<u16>>>,
    /// The other primaries that have slots, as `IP:PORT@BUS[,HOST]`.
    others: Vec<String>,
    /// Whether a slot is moving to or from the source.
    is_migrating: bool,
}

impl Shard {
    /// Returns the source's shard, or `None` if the source has all keys.
    pub(crate) async fn of(source: &Source) -> Result<Option<Self>> {
        let mut redis = source.probe().await?;
        // A proxy may close the connection at a command that it does not know.
        let Ok(reply) = redis.try_run(&["INFO", "server"]).await else { return Ok(None) };
        let info = Info::from(&reply);
        // Every node of a Kontiki store serves all keys.
        if bulk(&reply).is_some() && !info.is_cluster() || info.get("kontiki_version").is_some() {
            return Ok(None);
        }
        let nodes = redis.try_run(&["CLUSTER", "NODES"]).await.ok();
        let shard = match nodes.as_ref().and_then(bulk) {
            Some(nodes) => Some(Self::parse(&String::from_utf8_lossy(&nodes))),
            None => info.is_cluster().then(Self::default),
        };
        ensure!(
            shard.as_ref().and_then(Self::slot_count) != Some(0),
            "{source} is a replica in a Redis Cluster, or has no slots\nhint: pass --cluster"
        );
        Ok(shard.filter(|shard| shard.slot_count() != Some(usize::from(SLOTS))))
    }

    /// Parses a reply to `CLUSTER NODES`.
    fn parse(nodes: &str) -> Self {
        let mut shard = Self::default();
        for line in nodes.lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let [_, address, flags, _, _, _, _, _, slots @ ..] = &fields[..] else { continue };
            // A slot in migration is listed again, in brackets.
            let range = |text: &&str| {
                let (first, last) = text.split_once('-').unwrap_or((text, text));
                Some(first.parse().ok()?..=last.parse().ok()?)
            };
            shard.is_migrating |= slots.iter().any(|slot| slot.starts_with('['));
            let slots: Vec<_> = slots.iter().filter_map(range).collect();
            if flags.split(',').any(|flag| flag == "myself") {
                shard.slots = Some(slots);
            } else if !slots.is_empty() {
                shard.others.push((*address).to_owned());
            }
        }
        shard
    }

    fn slot_count(&self) -> Option<usize> {
        Some(self.slots.as_ref()?.iter().map(ExactSizeIterator::len).sum())
    }

    /// Returns whether a key may belong to the shard.
    pub(crate) fn may_own(&self, key: &[u8]) -> bool {
        let slot = Slot::of(key).get();
        self.slots.as_ref().is_none_or(|slots| slots.iter().any(|range| range.contains(&slot)))
    }

    /// Warns that the command covers only this shard.
    pub(crate) fn warn(&self, source: &Source) {
        let share = self.slot_count().map(|count| format!(", with {count} of {SLOTS} slots"));
        notice(format_args!(
            "warning: {source} is only one shard of a Redis Cluster{}\nhint: --cluster covers all shards",
            share.unwrap_or_default()
        ));
    }

    /// Asks a cluster node for its shard, which must not be in migration.
    async fn stable(node: &Source) -> Result<Self> {
        let nodes = node.probe().await?.run(&["CLUSTER", "NODES"]).await;
        let nodes = nodes.context("--cluster cannot list the nodes")?;
        let shard = Self::parse(&String::from_utf8_lossy(&bulk(&nodes).unwrap_or_default()));
        ensure!(!shard.is_migrating, "{node} is migrating a slot\n{RESHARDING_HINT}");
        Ok(shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_own_slots_and_other_primaries() {
        let shard = Shard::parse(
            "a 10.0.0.1:7000@17000,host myself,master - 0 0 1 connected 0-99 12182 [5->-b]\n\
             b 10.0.0.2:7000@17000 master - 0 0 2 connected 100-12181 12183-16383\n\
             c 10.0.0.3:7000@17000 slave b 0 0 2 connected\n",
        );
        assert_eq!(shard.others, ["10.0.0.2:7000@17000"]);
        assert_eq!(shard.slot_count(), Some(101));
        assert!(shard.may_own(b"foo") && !shard.may_own(b"bar"));
    }
}
