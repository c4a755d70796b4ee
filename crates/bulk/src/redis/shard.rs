//! The shards of a Redis Cluster, as one of its nodes reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::{Context, Result};
use kontiki_resp::Reply;
use kontiki_terminal::progress::notice;
use kontiki_types::{SLOTS, Slot};

use super::connection::{Connection, Info, bulk};
use super::source::Source;

/// Advice for a cluster node that names no other primary.
pub(crate) const OTHER_SHARDS_HINT: &str = "hint: to find the other shards, grant the user `+cluster|nodes`, and check `redis-cli --cluster check`";

/// The slots of each primary that has any, by node id.
pub(super) type SlotMap = BTreeMap<String, Vec<RangeInclusive<u16>>>;

/// A cluster node's view of its own shard and of the others.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    /// The node's id, or `None` if it forbids `CLUSTER NODES`.
    pub(super) id: Option<String>,
    pub(super) slot_map: SlotMap,
    /// The announced `IP:PORT@BUS[,HOST]` of each node, by node id.
    pub(super) addresses: BTreeMap<String, String>,
    /// Whether a slot is moving to or from the node.
    pub(super) is_migrating: bool,
    /// The configuration epoch of each primary, by node id. Taking over slots raises it.
    epochs: BTreeMap<String, String>,
    /// The node's statistics of `RESTORE-ASKING`, with which `MIGRATE` delivers a key.
    arrivals: Option<String>,
}

impl Shard {
    /// Returns the shard of the server with this `INFO`, or `None` if it is no cluster node.
    pub(super) async fn of(redis: &mut Connection, info: &Info) -> Result<Option<Self>> {
        let is_cluster = match info.get("redis_version") {
            // Every node of a Kontiki store serves all keys.
            Some(_) => info.is_cluster() && !info.is_kontiki(),
            // No ACL rule can forbid `HELLO`.
            None => matches!(
                redis.run_if_available(&["HELLO", "2"]).await?,
                Some(Reply::Array(fields)) if fields.contains(&Reply::Bulk("cluster".into()))
            ),
        };
        if !is_cluster {
            return Ok(None);
        }
        match redis.run_if_available(&["CLUSTER", "NODES"]).await? {
            Some(nodes) => Self::from_nodes(redis, &nodes).await.map(Some),
            None => Ok(Some(Self::default())),
        }
    }

    /// Returns the shard of a server that must list the nodes of its cluster.
    pub(super) async fn of_node(redis: &mut Connection) -> Result<Self> {
        let nodes = redis.run(&["CLUSTER", "NODES"]).await;
        Self::from_nodes(redis, &nodes.context("--cluster cannot list the nodes")?).await
    }

    async fn from_nodes(redis: &mut Connection, nodes: &Reply) -> Result<Self> {
        // Read second, so that it counts every migration that had ended when the nodes were listed.
        let statistics = redis.info_if_available("commandstats").await?;
        let arrivals = statistics.get("cmdstat_restore-asking").map(str::to_owned);
        let nodes = bulk(nodes).unwrap_or_default();
        Ok(Self { arrivals, ..Self::parse(&String::from_utf8_lossy(&nodes)) })
    }

    /// Parses a reply to `CLUSTER NODES`.
    fn parse(nodes: &str) -> Self {
        let mut shard = Self::default();
        for line in nodes.lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let [id, address, flags, _, _, _, epoch, _, ref slots @ ..] = fields[..] else {
                continue;
            };
            let has_flag = |wanted| flags.split(',').any(|flag| flag == wanted);
            if has_flag("myself") {
                shard.id = Some(id.to_owned());
            }
            if has_flag("master") {
                shard.epochs.insert(id.to_owned(), epoch.to_owned());
            }
            shard.addresses.insert(id.to_owned(), address.to_owned());
            // A slot in migration is listed again, in brackets.
            shard.is_migrating |= slots.iter().any(|slot| slot.starts_with('['));
            let range = |text: &&str| {
                let (first, last) = text.split_once('-').unwrap_or((text, text));
                Some(first.parse().ok()?..=last.parse().ok()?)
            };
            let slots: Vec<_> = slots.iter().filter_map(range).collect();
            if !slots.is_empty() {
                shard.slot_map.insert(id.to_owned(), slots);
            }
        }
        shard
    }

    /// Returns whether no key has moved to or from the node between this view and a `later` one.
    /// The epochs and arrivals reveal a slot that has left and come back.
    pub(super) fn is_unchanged_in(&self, later: &Self) -> bool {
        // Primaries that share an epoch, as in a new cluster, change it without moving a slot.
        let has_collision = self.epochs.values().collect::<BTreeSet<_>>().len() < self.epochs.len();
        let has_same_epoch = |id: &String| self.epochs.get(id) == later.epochs.get(id);
        !later.is_migrating
            && (&self.slot_map, &self.arrivals) == (&later.slot_map, &later.arrivals)
            && (has_collision || self.slot_map.keys().all(has_same_epoch))
    }

    /// Returns whether the node lists another one that serves slots.
    pub(super) fn knows_other_primaries(&self) -> bool {
        self.slot_map.keys().any(|id| Some(id) != self.id.as_ref())
    }

    /// Returns the node's slots, if they are known.
    fn slots(&self) -> Option<&[RangeInclusive<u16>]> {
        Some(self.slot_map.get(self.id.as_ref()?).map_or(&[], Vec::as_slice))
    }

    /// Returns the number of the node's slots, if it is known.
    pub(super) fn slot_count(&self) -> Option<usize> {
        Some(self.slots()?.iter().map(ExactSizeIterator::len).sum())
    }

    /// Returns whether a key may belong to the shard.
    pub(crate) fn may_own(&self, key: &[u8]) -> bool {
        let slot = Slot::of(key).get();
        self.slots().is_none_or(|slots| slots.iter().any(|range| range.contains(&slot)))
    }

    /// Warns that the command covers only this shard.
    pub(crate) fn warn(&self, source: &Source) {
        let share = self.slot_count().map(|count| format!(", with {count} of {SLOTS} slots"));
        notice(format_args!(
            "warning: {source} is only one shard of a Redis Cluster{}\n{OTHER_SHARDS_HINT}",
            share.unwrap_or_default()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "a 10.0.0.1:7000@17000,host myself,master - 0 0 1 connected 0-99 12182\n\
                         b 10.0.0.2:7000@17000 master - 0 0 2 connected 100-12181 12183-16383\n\
                         c 10.0.0.3:7000@17000 slave b 0 0 2 connected\n";

    #[test]
    fn parses_own_slots_and_other_primaries() {
        let shard = Shard::parse(&NODES.replace("12182\n", "12182 [5->-b]\n"));
        assert!(shard.slot_map.keys().eq(["a", "b"]) && shard.is_migrating);
        assert_eq!(shard.addresses["b"], "10.0.0.2:7000@17000");
        assert_eq!(shard.slot_count(), Some(101));
        assert!(shard.may_own(b"foo") && !shard.may_own(b"bar"));
    }

    #[test]
    fn detects_every_movement_of_slots() {
        let is_unchanged =
            |before: &str, after: &str| Shard::parse(before).is_unchanged_in(&Shard::parse(after));
        assert!(is_unchanged(NODES, &NODES.replace("slave b", "slave a")));
        for (from, to) in [("0-99", "0-98"), ("0-99", "0-99 [5->-b]"), ("0 0 1", "0 0 3")] {
            assert!(!is_unchanged(NODES, &NODES.replace(from, to)), "{to}");
        }
        assert!(is_unchanged(&NODES.replace("0 0 1", "0 0 2"), NODES));
    }
}
