//! XREADGROUP: delivery of entries to the consumers of a group.

use bytes::Bytes;
use kontiki_values::Reply;
use kontiki_values::collection::stream::{self, Group as Consumers, Id, Pending, Stream};

use super::groups::{no_key_or_group, put_group};
use super::ids::After;
use super::read::{entry, limit};
use super::request::ReadArgs;
use crate::command::Blocking;
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::reply::name;
use crate::command::framework::typed::{collection, keep, look_up};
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
    .runs::<XReadGroup>(|args| Ok(XReadGroup::of(ReadArgs::read(args, true)?).into()))
    .waits(|args| {
        let request = ReadArgs::read(args, true)?;
        let timeout_ms = request.timeout_ms;
        let whole = XReadGroup::of(request);
        // A read of the consumer's pending entries never blocks.
        let waits = whole.streams.iter().all(|(_, after)| !matches!(after, After::Id { .. }));
        let options = XReadGroup { streams: Vec::new(), ..whole.clone() };
        let of = |stream: &(Bytes, After)| {
            XReadGroup { streams: vec![stream.clone()], ..options.clone() }.into()
        };
        Ok(timeout_ms.filter(|_| waits).map(|timeout_ms| Blocking {
            attempts: whole.streams.iter().map(of).collect(),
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
        let now = state.now().millis();
        let mut found = Vec::new();
        for (key, after) in &self.streams {
            let Some((mut stream, expires)) = collection::<Stream>(state, key)? else { continue };
            let Some(mut group) = stream.group(&self.group) else { continue };
            let entries = match after {
                After::Id { id } => self.again(state.meter(), &stream, &mut group, *id, now)?,
                // The consumer is created or marked as seen only if it receives an entry.
                _ if stream.after(group.last).len() == 0 => continue,
                _ => self.next(state.meter(), &stream, &mut group, now)?,
            };
            found.push((Reply::Bulk(name(key)), Reply::Array(entries)));
            put_group(state, (key, &mut stream), group, &self.consumer);
            keep(state, key, &stream, expires);
        }
        Ok(if found.is_empty() { Reply::NilArray } else { Reply::Keyed(found) })
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        // If the group is gone, wake all blocked clients so that they receive the error.
        let new = self.check(state).unwrap_or(usize::MAX);
        Ok(new.div_ceil(limit(self.count)) as u64)
    }
}

impl XReadGroup {
    /// Charges the consumer's name, which every pending entry holds. Returns whether it fits.
    fn charge_name(&self, meter: Meter<'_>) -> bool {
        meter.hold(self.consumer.len() as u64).is_ok()
    }

    fn of(request: ReadArgs) -> Self {
        let ReadArgs { streams, count, group, is_acknowledged, .. } = request;
        let (group, consumer) = group.unwrap_or_default();
        Self { streams, group, consumer, count, is_acknowledged }
    }

    /// Checks that all streams and groups exist and the ids are valid. Returns the number of
    /// undelivered entries in the first stream.
    fn check(&self, state: &dyn Access) -> Result<usize, Reply> {
        let mut new = None;
        for (key, after) in &self.streams {
            let stream = look_up::<Stream>(state, key)?.unwrap_or_default();
            let group = stream.group(&self.group).ok_or_else(|| {
                no_key_or_group(key, &self.group, " in XREADGROUP with GROUP option")
            })?;
            after.id(&stream)?;
            new.get_or_insert(stream.after(group.last).len());
        }
        Ok(new.unwrap_or_default())
    }

    /// Delivers new entries to the consumer.
    fn next(
        &self,
        meter: Meter<'_>,
        stream: &Stream,
        group: &mut Consumers,
        now: u64,
    ) -> Result<Vec<Reply>, Reply> {
        group.see(&self.consumer, now);
        let new = stream.after(group.last).take(limit(self.count));
        let mut give = |found: &stream::Entry| {
            stream.advance(group, found.id);
            if !self.is_acknowledged {
                let consumer = self.consumer.clone();
                group.set(Pending { id: found.id, consumer, given: now, times: 1 });
            }
            entry(found)
        };
        meter.collect(new.map_while(|found| self.charge_name(meter).then(|| give(found))))
    }

    /// Redelivers the consumer's pending entries after `after`.
    fn again(
        &self,
        meter: Meter<'_>,
        stream: &Stream,
        group: &mut Consumers,
        after: Id,
        now: u64,
    ) -> Result<Vec<Reply>, Reply> {
        group.see(&self.consumer, now);
        let Some(consumer) = group.consumer(&self.consumer).cloned() else { return Ok(Vec::new()) };
        let start = consumer.pending.partition_point(|id| *id <= after);
        let ids = consumer.pending.range(start..consumer.pending.len());
        let mut give = |id: &Id| match (stream.get(*id), group.get(*id).cloned()) {
            (Some(found), Some(pending)) => {
                group.set(Pending { given: now, times: pending.times.wrapping_add(1), ..pending });
                entry(found)
            }
            _ => Reply::Array(vec![Reply::Bulk(id.text()), Reply::NilArray]),
        };
        let ids = ids.take(limit(self.count));
        meter.collect(ids.map_while(|id| self.charge_name(meter).then(|| give(id))))
    }
}
