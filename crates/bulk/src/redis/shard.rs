//! A source that is one shard of a Redis Cluster, and so has only a part of the keys.

use std::ops::RangeInclusive;

use anyhow::Result;
use kontiki_terminal::progress::notice;
use kontiki_types::{SLOTS, Slot};

use super::connection::{Info, bulk};
use super::source::Source;

pub(crate) const WHOLE_CLUSTER_HINT: &str = "hint: stop the writers, and use the plain import on \
    each primary (`kontiki import URL --replace`)";

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Shard {
    /// The slots that the source serves, or `None` if it forbids `CLUSTER NODES`.
    slots: Option<Vec<RangeInclusive<u16>>>,
    /// The addresses of the other primaries that have slots.
    others: Vec<String>,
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
            let slots: Vec<_> = slots.iter().filter_map(range).collect();
            if flags.split(',').any(|flag| flag == "myself") {
                shard.slots = Some(slots);
            } else if !slots.is_empty() {
                shard.others.extend(address.split('@').next().map(str::to_owned));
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

    /// Warns that the command covers only this shard. `flag` is the one to repeat it with.
    pub(crate) fn warn(&self, source: &Source, flag: &str) {
        let share = self.slot_count().map(|count| format!(", with {count} of {SLOTS} slots"));
        let others = match self.others.is_empty() {
            true => "CLUSTER NODES lists them".to_owned(),
            false => self.others.join(", "),
        };
        notice(format_args!(
            "warning: {source} is only one shard of a Redis Cluster{}\nhint: run `kontiki import \
             URL {flag}` for each of the other primaries too: {others}",
            share.unwrap_or_default()
        ));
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
        assert_eq!(shard.others, ["10.0.0.2:7000"]);
        assert_eq!(shard.slot_count(), Some(101));
        assert!(shard.may_own(b"foo") && !shard.may_own(b"bar"));
    }
}
