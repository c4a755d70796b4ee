//! XREADGROUP: delivery of entries to the consumers of a group.

use bytes::Bytes;
use kontiki_values::Reply;
use kontiki_values::collection::stream::{self, Group as Consumers, Id, Pending, Stream};

use super::groups::{mark_seen, no_key_or_group, records_polls, write_back_group};
use super::ids::After;
use super::read::{entry_reply, limit};
use super::request::ReadArgs;
use crate::command::Blocking;
use crate::command::Write;
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::reply::key_name;
use crate::command::framework::typed::{get_collection, look_up};
use crate::{Access, AccessMut, Meter};

/// The age at which an empty poll updates its consumer's seen time, which takes a log entry.
const SEEN_TIME_RESOLUTION_MS: u64 = 1000;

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
        Ok(request
            .timeout_ms
            .and_then(|timeout_ms| XReadGroup::from_args(request).to_blocking(timeout_ms)))
    })
    .doc(
        "O(N) in the number of entries answered",
        "Delivers a group's new entries to a consumer, or redelivers its pending ones.",
    );

command! {
    /// XREADGROUP.
    write 115: XReadGroup [streams] {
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
            let Some((stream, expires)) = get_collection::<Stream>(state, key)? else {
                continue;
            };
            let Some(mut group) = stream.group(&self.group) else { continue };
            let is_empty_poll =
                !matches!(after, After::Id { .. }) && stream.after(group.last).len() == 0;
            if is_empty_poll && !self.is_consumer_stale(state, &group) {
                continue;
            }
            mark_seen(state, &mut group, &self.consumer);
            let mut is_delivery = false;
            if !is_empty_poll {
                let entries = match after {
                    After::Id { id } => {
                        self.redeliver(state.meter(), &stream, &mut group, *id, now)?
                    }
                    _ => self.deliver_new(state, &stream, &mut group, now)?,
                };
                is_delivery = !entries.is_empty();
                results.push((Reply::Bulk(key_name(key)), Reply::Array(entries)));
            }
            write_back_group(state, (key, stream, expires), group, &self.consumer, is_delivery);
        }
        Ok(if results.is_empty() { Reply::NilArray } else { Reply::Keyed(results) })
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        // If the group is gone, wake all blocked clients so that they receive the error.
        let (undelivered, is_stale) = self.check(state).unwrap_or((usize::MAX, false));
        if undelivered == 0 && is_stale {
            // Like a failing command, it is executed once for a new client, and wakes no blocked one.
            return Err(Reply::NilArray);
        }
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

    /// Returns whether even an empty poll has to create or refresh the consumer.
    fn is_consumer_stale(&self, state: &dyn Access, group: &Consumers) -> bool {
        let idle = |seen: u64| state.clock().millis().abs_diff(seen);
        records_polls(state)
            && group
                .consumer(&self.consumer)
                .is_none_or(|it| idle(it.seen) >= SEEN_TIME_RESOLUTION_MS)
    }

    /// Splits the command into one attempt per stream. Returns `None` if it reads the consumer's
    /// pending entries, which never blocks.
    pub fn to_blocking(&self, timeout_ms: u64) -> Option<Blocking> {
        let options = Self { streams: Vec::new(), ..self.clone() };
        let attempt = |stream: &(Bytes, After)| {
            Self { streams: vec![stream.clone()], ..options.clone() }.into()
        };
        self.streams.iter().all(|(_, after)| !matches!(after, After::Id { .. })).then(|| Blocking {
            attempts: self.streams.iter().map(attempt).collect(),
            whole: Some(self.clone().into()),
            timeout_ms,
        })
    }

    fn from_args(request: ReadArgs) -> Self {
        let ReadArgs { streams, count, group, is_acknowledged, .. } = request;
        let (group, consumer) = group.unwrap_or_default();
        Self { streams, group, consumer, count, is_acknowledged }
    }

    /// Checks that all streams and groups exist and the ids are valid. Returns the number of
    /// undelivered entries in the first stream, and whether the consumer is stale there.
    fn check(&self, state: &dyn Access) -> Result<(usize, bool), Reply> {
        let mut undelivered = None;
        for (key, after) in &self.streams {
            let stream = look_up::<Stream>(state, key)?.unwrap_or_default();
            let group = stream.group(&self.group).ok_or_else(|| {
                no_key_or_group(key, &self.group, " in XREADGROUP with GROUP option")
            })?;
            after.id(&stream)?;
            undelivered.get_or_insert((
                stream.after(group.last).len(),
                self.is_consumer_stale(state, &group),
            ));
        }
        Ok(undelivered.unwrap_or_default())
    }

    /// Delivers new entries to the consumer.
    fn deliver_new(
        &self,
        state: &dyn Access,
        stream: &Stream,
        group: &mut Consumers,
        now: u64,
    ) -> Result<Vec<Reply>, Reply> {
        let meter = state.meter();
        if !self.is_acknowledged {
            group.touch_consumer(&self.consumer, now);
        }
        let undelivered = stream.after(group.last).take(limit(self.count));
        let mut deliver = |stored: &stream::Entry| {
            stream.advance(state.rules(), group, stored.id);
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
