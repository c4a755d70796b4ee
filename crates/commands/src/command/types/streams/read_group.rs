//! XREADGROUP: delivery of entries to the consumers of a group.

use bytes::Bytes;
use kontiki_values::Reply;
use kontiki_values::collection::stream::{self, Group as Consumers, Id, Pending, Stream};

use super::groups::{no_key_or_group, put_group};
use super::ids::After;
use super::read::{entry_reply, limit};
use super::request::ReadArgs;
use crate::command::Blocking;
use crate::command::Write;
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::reply::key_name;
use crate::command::framework::typed::{get_collection, look_up, write_back};
use crate::{Access, AccessMut, Meter};

pub(super) const XREADGROUP: Entry = Entry::new("xreadgroup", -7, Group::Stream, "5.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::MovableKeys])
    .categories(&[Category::Stream, Category::Blocking])
    .keys(&[KeySpec {
        flags: "RO access",
        begin: Begin::Keyword("STREAMS", 4),
        find: Find::Range { last: -1, step: 1, limit: 2 },
    }])
    .syntax(
        "(group_consumer:GROUP group consumer) [COUNT count] [BLOCK milliseconds] [NOACK] \
         (streams:STREAMS key... id...)",
    )
    .parses_to::<XReadGroup>(|args| Ok(XReadGroup::from_args(ReadArgs::parse(args, true)?).into()))
    .blocks(|args| {
        let request = ReadArgs::parse(args, true)?;
        let timeout_ms = request.timeout_ms;
        let whole = XReadGroup::from_args(request);
        // A read of the consumer's pending entries never blocks.
        let waits = whole.streams.iter().all(|(_, after)| !matches!(after, After::Id { .. }));
        let options = XReadGroup { streams: Vec::new(), ..whole.clone() };
        let attempt = |stream: &(Bytes, After)| {
            XReadGroup { streams: vec![stream.clone()], ..options.clone() }.into()
        };
        Ok(timeout_ms.filter(|_| waits).map(|timeout_ms| Blocking {
            attempts: whole.streams.iter().map(attempt).collect(),
            whole: Some(whole.clone().into()),
            timeout_ms,
        }))
    })
    .differs(
        "If its group or stream is deleted, a blocked client gets the same error as a new call \
         would.",
    )
    .doc(
        "O(N) in the number of entries answered",
        "Delivers a group's new entries to a consumer, or redelivers its pending ones.",
    );

command! {
    /// XREADGROUP.
    write 115 since SECOND: XReadGroup [streams] {
        streams: Vec<(Bytes, After)>,
        group: Bytes,
        consumer: Bytes,
        /// The maximum number of entries per stream.
        count: Option<u64>,
        /// NOACK: whether delivered entries bypass the pending entries list.
        is_acknowledged: bool,
    }
}

impl WriteCommand for XReadGroup {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        self.check(state)?;
        let now = state.clock().millis();
        let mut results = Vec::new();
        for (key, after) in &self.streams {
            let Some((mut stream, expires)) = get_collection::<Stream>(state, key)? else {
                continue;
            };
            let Some(mut group) = stream.group(&self.group) else { continue };
            let entries = match after {
                After::Id { id } => self.redeliver(state.meter(), &stream, &mut group, *id, now)?,
                // The consumer is created or marked as seen only if it receives an entry.
                _ if stream.after(group.last).len() == 0 => continue,
                _ => self.deliver_new(state.meter(), &stream, &mut group, now)?,
            };
            results.push((Reply::Bulk(key_name(key)), Reply::Array(entries)));
            put_group(state, (key, &mut stream), group, &self.consumer);
            write_back(state, key, &stream, expires);
        }
        Ok(if results.is_empty() { Reply::NilArray } else { Reply::Keyed(results) })
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        // If the group is gone, wake all blocked clients so that they receive the error.
        let undelivered = self.check(state).unwrap_or(usize::MAX);
        Ok(undelivered.div_ceil(limit(self.count)) as u64)
    }

    fn effect_on(&self, key: &Bytes, _: &Reply) -> Option<Write> {
        let streams = self.streams.iter().filter(|(stream, _)| stream == key).cloned().collect();
        Some(Self { streams, ..self.clone() }.into())
    }
}

impl XReadGroup {
    /// Charges the consumer's name, which every pending entry holds. Returns whether it fits.
    fn charge_name(&self, meter: Meter<'_>) -> bool {
        meter.hold(self.consumer.len() as u64).is_ok()
    }

    fn from_args(request: ReadArgs) -> Self {
        let ReadArgs { streams, count, group, is_acknowledged, .. } = request;
        let (group, consumer) = group.unwrap_or_default();
        Self { streams, group, consumer, count, is_acknowledged }
    }

    /// Checks that all streams and groups exist and the ids are valid. Returns the number of
    /// undelivered entries in the first stream.
    fn check(&self, state: &dyn Access) -> Result<usize, Reply> {
        let mut undelivered = None;
        for (key, after) in &self.streams {
            let stream = look_up::<Stream>(state, key)?.unwrap_or_default();
            let group = stream.group(&self.group).ok_or_else(|| {
                no_key_or_group(key, &self.group, " in XREADGROUP with GROUP option")
            })?;
            after.id(&stream)?;
            undelivered.get_or_insert(stream.after(group.last).len());
        }
        Ok(undelivered.unwrap_or_default())
    }

    /// Delivers new entries to the consumer.
    fn deliver_new(
        &self,
        meter: Meter<'_>,
        stream: &Stream,
        group: &mut Consumers,
        now: u64,
    ) -> Result<Vec<Reply>, Reply> {
        group.touch_consumer(&self.consumer, now);
        let undelivered = stream.after(group.last).take(limit(self.count));
        let mut deliver = |stored: &stream::Entry| {
            stream.advance(group, stored.id);
            if !self.is_acknowledged {
                let consumer = self.consumer.clone();
                group.set(Pending {
                    id: stored.id,
                    consumer,
                    delivered_at: now,
                    delivery_count: 1,
                });
            }
            entry_reply(stored)
        };
        meter.collect(
            undelivered.map_while(|stored| self.charge_name(meter).then(|| deliver(stored))),
        )
    }

    /// Redelivers the consumer's pending entries after `after`.
    fn redeliver(
        &self,
        meter: Meter<'_>,
        stream: &Stream,
        group: &mut Consumers,
        after: Id,
        now: u64,
    ) -> Result<Vec<Reply>, Reply> {
        group.touch_consumer(&self.consumer, now);
        let Some(consumer) = group.consumer(&self.consumer).cloned() else { return Ok(Vec::new()) };
        let start = consumer.pending.partition_point(|id| *id <= after);
        let ids = consumer.pending.range(start..consumer.pending.len());
        let mut deliver = |id: &Id| match (stream.get(*id), group.get(*id).cloned()) {
            (Some(stored), Some(pending)) => {
                group.set(Pending {
                    delivered_at: now,
                    delivery_count: pending.delivery_count.wrapping_add(1),
                    ..pending
                });
                entry_reply(stored)
            }
            _ => Reply::Array(vec![Reply::Bulk(id.text()), Reply::NilArray]),
        };
        let ids = ids.take(limit(self.count));
        meter.collect(ids.map_while(|id| self.charge_name(meter).then(|| deliver(id))))
    }
}
