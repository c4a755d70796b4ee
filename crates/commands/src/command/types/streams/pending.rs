//! Commands on the pending entries list (PEL): XPENDING, XCLAIM and XAUTOCLAIM.

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::Reply;
use kontiki_values::collection::stream::{Group as Consumers, Id, Pending, Stream};

use super::groups::{IfGroup, no_key_or_group, records_polls, write_back_group};
use super::ids::{parse_end, parse_id, parse_start};
use super::read::entry_reply;
use crate::budget::ELEMENT_STEPS;
use crate::command::Parsed;
use crate::command::framework::args::{Args, fail, is, parse_integer};
use crate::command::framework::declare::{ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{get_collection, look_up};
use crate::command::numeric::text;
use crate::{Access, AccessMut, Meter};

pub(super) const XPENDING: Entry = Entry::new("xpending", -3, Group::Stream, "5.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key group [filters:[IDLE min-idle-time] start end count [consumer]]")
    .parses_to::<XPending>(parse_pending)
    .doc(
        "O(N) in the number of entries answered, or looked at with IDLE",
        "Returns a consumer group's pending entries, or a summary per consumer.",
    );

command! {
    /// XPENDING.
    read 114: XPending [key] { key: Bytes, group: Bytes, filter: Option<Filter> }
}

/// The filter of XPENDING's extended form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The minimum idle time since delivery, in milliseconds.
    pub idle: i64,
    /// The lowest id.
    pub first: Id,
    /// The highest id.
    pub last: Id,
    /// The maximum number of entries.
    pub count: u64,
    /// The owning consumer, if only its entries are wanted.
    pub consumer: Option<Bytes>,
}

fields!(Filter { idle, first, last, count, consumer });

fn parse_pending(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (key, group) = (args.at(1), args.at(2));
    if args.len() == 3 {
        return Ok(XPending { key, group, filter: None }.into());
    }
    if !(6..=9).contains(&args.len()) {
        return fail(error::SYNTAX);
    }
    let (mut idle, mut rest) = (0, &args[3..]);
    if is(&rest[0], "IDLE") {
        idle = parse_integer(&rest[1])?;
        rest = &rest[2..];
    }
    let ([start, end, count], consumer) =
        rest.split_first_chunk().ok_or_else(|| error::fixed(error::SYNTAX))?;
    let count = u64::try_from(parse_integer(count)?).unwrap_or(0);
    let (first, last, consumer) = (parse_start(start)?, parse_end(end)?, consumer.first().cloned());
    Ok(XPending { key, group, filter: Some(Filter { idle, first, last, count, consumer }) }.into())
}

impl ReadCommand for XPending {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let stream = look_up::<Stream>(state, &self.key)?.unwrap_or_default();
        let group = stream.group(&self.group);
        let group = group.ok_or_else(|| no_key_or_group(&self.key, &self.group, ""))?;
        Ok(match &self.filter {
            None => summary_reply(&group),
            Some(filter) => {
                // With IDLE, the scan may skip over every pending entry.
                let scanned = if filter.idle > 0 { group.pending().len() } else { 0 };
                state.meter().scan(&self.key, scanned as u64 * ELEMENT_STEPS / 16)?;
                filter.reply(state.meter(), &group, state.clock().millis())?
            }
        })
    }

    fn counts_down(&self) -> bool {
        self.filter.is_some()
    }
}

/// Builds XPENDING's summary form: the count, the id range, and the count per consumer.
fn summary_reply(group: &Consumers) -> Reply {
    let id = |pending: Option<&Pending>| {
        pending.map_or(Reply::Nil, |pending| Reply::Bulk(pending.id.text()))
    };
    let (start, end) = (group.pending().get(0), group.pending().iter().next_back());
    let owners = group.consumers().iter().filter(|consumer| !consumer.pending.is_empty());
    let consumers = owners.map(|consumer| {
        let count = text::format_i64(consumer.pending.len() as i64);
        Reply::Array(vec![Reply::Bulk(consumer.name.clone()), Reply::Bulk(count)])
    });
    let consumers = match start {
        Some(_) => Reply::Array(consumers.collect()),
        None => Reply::NilArray,
    };
    Reply::Array(vec![length(group.pending().len()), id(start), id(end), consumers])
}

impl Filter {
    fn reply(&self, meter: Meter<'_>, group: &Consumers, now: u64) -> Result<Reply, Reply> {
        let selected: Vec<&Pending> = match &self.consumer {
            None => {
                let (start, end) = (group.pending_index(self.first), group.pending().len());
                self.select(group.pending().range(start..end), now)
            }
            Some(consumer) => {
                let Some(consumer) = group.consumer(consumer) else {
                    return Ok(Reply::Array(Vec::new()));
                };
                let start = consumer.pending.partition_point(|id| *id < self.first);
                let ids = consumer.pending.range(start..consumer.pending.len());
                self.select(ids.filter_map(|id| group.get(*id)), now)
            }
        };
        let entry = |pending: &Pending| {
            Reply::Array(vec![
                Reply::Bulk(pending.id.text()),
                Reply::Bulk(pending.consumer.clone()),
                Reply::Integer(now.saturating_sub(pending.delivered_at).cast_signed()),
                Reply::Integer(pending.delivery_count),
            ])
        };
        meter.collect(selected.into_iter().map(entry)).map(Reply::Array)
    }

    fn select<'a>(
        &self,
        candidates: impl Iterator<Item = &'a Pending>,
        now: u64,
    ) -> Vec<&'a Pending> {
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        candidates
            .take_while(|pending| pending.id <= self.last)
            .filter(|pending| is_idle(pending, self.idle, now))
            .take(count)
            .collect()
    }
}

/// Returns whether an entry was last delivered at least `idle` milliseconds ago.
fn is_idle(pending: &Pending, idle: i64, now: u64) -> bool {
    idle <= 0 || now.saturating_sub(pending.delivered_at) >= idle.unsigned_abs()
}

pub(super) const XCLAIM: Entry = Entry::new("xclaim", -6, Group::Stream, "5.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax(
        "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] \
         [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
    )
    .parses_to::<XClaim>(|args| {
        let (key, group) = (args.at(1), args.at(2));
        let absent = no_key_or_group(&key, &group, "");
        Ok(match parse_claim(args) {
            Ok(claim) => claim.into(),
            Err(live) => IfGroup { key, group, live, absent }.into(),
        })
    })
    .also::<IfGroup>()
    .doc(
        "O(log N) for each id, N being the pending entries",
        "Transfers pending entries to a consumer.",
    );

command! {
    /// XCLAIM.
    write 117: XClaim [key] {
        key: Bytes,
        group: Bytes,
        consumer: Bytes,
        /// The minimum idle time since delivery, in milliseconds.
        idle: i64,
        ids: Vec<Id>,
        /// IDLE, TIME: the delivery time to record.
        given: Given,
        /// RETRYCOUNT: the delivery count to record. By default, the count is incremented.
        times: Option<i64>,
        /// FORCE: whether to also claim entries that are not pending.
        makes_pending: bool,
        /// JUSTID: whether to return only ids, and leave the delivery counts unchanged.
        is_short: bool,
        /// LASTID: the id that the group's last-delivered id advances to, if it is lower.
        last: Id,
    }
}

/// The delivery time to record for a claimed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Given {
    /// IDLE: relative to the current time.
    Ago {
        /// Milliseconds ago.
        ms: i64,
    },
    /// TIME: an absolute time.
    At {
        /// Milliseconds since the Unix epoch.
        ms: i64,
    },
}

tagged!(Given, "delivery time", { 0 => Ago { ms } 1 => At { ms } });

impl Given {
    /// Returns the time in milliseconds. A future or negative time is replaced by `now`.
    fn time(self, now: u64) -> u64 {
        let time = match self {
            Self::Ago { ms } => now.cast_signed().wrapping_sub(ms),
            Self::At { ms } => ms,
        };
        u64::try_from(time).unwrap_or(now).min(now)
    }
}

fn parse_claim(args: &Args<'_>) -> Result<XClaim, Reply> {
    let number = |argument: &Bytes, name: &str| {
        let text = [b"ERR Invalid ", name.as_bytes(), b" argument for XCLAIM"];
        text::parse_i64(argument).ok_or_else(|| error::concat(&text))
    };
    let idle = number(&args[4], "min-idle-time")?;
    let ids: Vec<Id> = args[5..].iter().map_while(|argument| parse_id(argument, 0).ok()).collect();
    let mut rest = args[5 + ids.len()..].iter();
    let (key, group, consumer) = (args.at(1), args.at(2), args.at(3));
    let (given, times, makes_pending, is_short) = (Given::Ago { ms: 0 }, None, false, false);
    let last = Id::ZERO;
    let mut claim =
        XClaim { key, group, consumer, idle, ids, given, times, makes_pending, is_short, last };
    while let Some(option) = rest.next() {
        if is(option, "FORCE") {
            claim.makes_pending = true;
            continue;
        }
        if is(option, "JUSTID") {
            claim.is_short = true;
            continue;
        }
        let value = rest.next().ok_or_else(|| unrecognized(option))?;
        if is(option, "IDLE") {
            claim.given = Given::Ago { ms: number(value, "IDLE option")? };
        } else if is(option, "TIME") {
            claim.given = Given::At { ms: number(value, "TIME option")? };
        } else if is(option, "RETRYCOUNT") {
            let times = number(value, "RETRYCOUNT option")?;
            claim.times = Some(times).filter(|times| *times >= 0);
        } else if is(option, "LASTID") {
            claim.last = parse_id(value, 0)?;
        } else {
            return Err(unrecognized(option));
        }
    }
    Ok(claim)
}

fn unrecognized(option: &[u8]) -> Reply {
    error::concat(&[b"ERR Unrecognized XCLAIM option '", error::truncate(option, usize::MAX), b"'"])
}

impl WriteCommand for XClaim {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (stream, expires) = get_collection::<Stream>(state, &self.key)?.unwrap_or_default();
        let group = stream.group(&self.group);
        let mut group = group.ok_or_else(|| no_key_or_group(&self.key, &self.group, ""))?;
        group.last = group.last.max(self.last);
        let now = state.clock().millis();
        if records_polls(state) {
            group.mark_seen(&self.consumer, now);
        }
        let mut claimed = Vec::new();
        for &id in &self.ids {
            // An entry that was deleted from the stream is dropped from the PEL.
            let Some(found) = stream.get(id) else {
                group.remove(id);
                continue;
            };
            let times = match group.get(id) {
                Some(pending) if !is_idle(pending, self.idle, now) => continue,
                Some(pending) => pending.delivery_count,
                None if self.makes_pending => 1,
                None => continue,
            };
            state.meter().hold(self.consumer.len() as u64)?;
            group.touch_consumer(&self.consumer, now);
            group.set(Pending {
                id,
                consumer: self.consumer.clone(),
                delivered_at: self.given.time(now),
                delivery_count: self.times.unwrap_or(times.wrapping_add(i64::from(!self.is_short))),
            });
            let reply = if self.is_short { Reply::Bulk(id.text()) } else { entry_reply(found) };
            claimed.push(state.meter().element(reply)?);
        }
        let stored = (&self.key, stream, expires);
        write_back_group(state, stored, group, &self.consumer, !claimed.is_empty());
        Ok(Reply::Array(claimed))
    }
}

pub(super) const XAUTOCLAIM: Entry = Entry::new("xautoclaim", -6, Group::Stream, "6.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key group consumer min-idle-time start [COUNT count] [JUSTID]")
    .parses_to::<XAutoClaim>(parse_auto_claim)
    .doc("O(COUNT)", "Transfers idle pending entries to a consumer, and returns a cursor.");

command! {
    /// XAUTOCLAIM.
    write 118: XAutoClaim [key] {
        key: Bytes,
        group: Bytes,
        consumer: Bytes,
        /// The minimum idle time since delivery, in milliseconds.
        idle: i64,
        /// The lowest id.
        first: Id,
        /// The maximum number of entries.
        count: u64,
        /// JUSTID: see [`XClaim`].
        is_short: bool,
    }
}

/// The number of pending entries that XAUTOCLAIM examines per entry that it may claim.
const ATTEMPTS: u64 = 10;

fn parse_auto_claim(args: &Args<'_>) -> Result<Parsed, Reply> {
    const COUNT_MAX: i64 = i64::MAX / 16;
    let idle = text::parse_i64(&args[4]);
    let idle =
        idle.ok_or_else(|| error::fixed("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let first = parse_start(&args[5])?;
    let (mut count, mut is_short) = (100, false);
    let mut rest = args[6..].iter();
    while let Some(option) = rest.next() {
        if is(option, "JUSTID") {
            is_short = true;
        } else if let Some(number) = rest.next().filter(|_| is(option, "COUNT")) {
            let number = text::parse_i64(number).filter(|count| (1..=COUNT_MAX).contains(count));
            count = number.ok_or_else(|| error::fixed("ERR COUNT must be > 0"))?;
        } else {
            return fail(error::SYNTAX);
        }
    }
    let (key, group, consumer) = (args.at(1), args.at(2), args.at(3));
    let count = count.unsigned_abs();
    Ok(XAutoClaim { key, group, consumer, idle, first, count, is_short }.into())
}

impl WriteCommand for XAutoClaim {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (stream, expires) = get_collection::<Stream>(state, &self.key)?.unwrap_or_default();
        let group = stream.group(&self.group);
        let mut group = group.ok_or_else(|| no_key_or_group(&self.key, &self.group, ""))?;
        let now = state.clock().millis();
        if records_polls(state) {
            group.mark_seen(&self.consumer, now);
        }
        let pending_list = group.pending().clone();
        let mut rest = pending_list.range(group.pending_index(self.first)..pending_list.len());
        let (mut claimed, mut deleted, mut attempts) = (Vec::new(), Vec::new(), 0);
        while attempts < self.count * ATTEMPTS
            && ((claimed.len() + deleted.len()) as u64) < self.count
        {
            let Some(pending) = rest.next() else { break };
            attempts += 1;
            let text = Reply::Bulk(pending.id.text());
            // An entry that was deleted from the stream is dropped from the PEL, and reported.
            let Some(found) = stream.get(pending.id) else {
                group.remove(pending.id);
                deleted.push(text);
                continue;
            };
            if is_idle(pending, self.idle, now) {
                state.meter().hold(self.consumer.len() as u64)?;
                group.touch_consumer(&self.consumer, now);
                let times = pending.delivery_count.wrapping_add(i64::from(!self.is_short));
                let consumer = self.consumer.clone();
                group.set(Pending {
                    id: pending.id,
                    consumer,
                    delivered_at: now,
                    delivery_count: times,
                });
                claimed.push(state.meter().element(if self.is_short {
                    text
                } else {
                    entry_reply(found)
                })?);
            }
        }
        state.meter().scan(&self.key, attempts * ELEMENT_STEPS)?;
        let next = rest.next().map_or(Id::ZERO, |pending| pending.id);
        let stored = (&self.key, stream, expires);
        write_back_group(state, stored, group, &self.consumer, !claimed.is_empty());
        let (claimed, deleted) = (Reply::Array(claimed), Reply::Array(deleted));
        Ok(Reply::Array(vec![Reply::Bulk(next.text()), claimed, deleted]))
    }
}
