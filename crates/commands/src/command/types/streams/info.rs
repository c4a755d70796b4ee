//! XINFO: introspection of streams, consumer groups and consumers.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::collection::stream::{Consumer, Group as Consumers, Id, Pending, Stream};
use kontiki_values::{Kind, Reply};

use super::groups::no_group;
use super::read::{entry_reply, limit};
use crate::Access;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{ReadCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::look_up;
use crate::command::{Parsed, Read};

pub(super) const XINFO: Entry = Entry::new("xinfo", -2, Group::Stream, "5.0.0")
    .subcommands(&[
        Entry::new("xinfo|stream", -3, Group::Stream, "5.0.0")
            .flags(&[Flag::Readonly])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RO access", 2, 0, 1)])
            .syntax("key [full:FULL [COUNT count]]")
            .parses_to::<XInfo>(parse_stream)
            .doc("O(1), with FULL O(N) in what it answers", "Returns details of a stream."),
        Entry::new("xinfo|groups", 3, Group::Stream, "5.0.0")
            .flags(&[Flag::Readonly])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RO access", 2, 0, 1)])
            .syntax("key")
            .parses_to::<XInfo>(|args| Ok(XInfo { key: args.at(2), about: About::Groups }.into()))
            .doc("O(N) in the number of groups", "Lists a stream's consumer groups."),
        Entry::new("xinfo|consumers", 4, Group::Stream, "5.0.0")
            .flags(&[Flag::Readonly])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RO access", 2, 0, 1)])
            .tips(&["nondeterministic_output"])
            .syntax("key groupname")
            .parses_to::<XInfo>(|args| {
                let about = About::Consumers { group: args.at(3) };
                Ok(XInfo { key: args.at(2), about }.into())
            })
            .doc("O(N) in the number of consumers", "Lists the consumers in a consumer group.")
            .differs("A poll that finds no entry resets `idle` at most once a second."),
        Entry::new("xinfo|help", 2, Group::Stream, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Stream])
            .doc("O(1)", "Lists the subcommands of XINFO."),
    ])
    .differs("`radix-tree-nodes` is an estimate, because streams are not stored in a radix tree.")
    .doc("Depends on the subcommand", "Inspects streams, consumer groups and consumers.");

command! {
    /// XINFO, except for HELP.
    read 115: XInfo [key] { key: Bytes, about: About }
}

/// An XINFO subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum About {
    /// STREAM: a summary of the stream.
    Stream,
    /// STREAM FULL: the stream with its entries and groups.
    All {
        /// The maximum number of entries, and of pending entries per group and consumer.
        count: Option<u64>,
    },
    /// GROUPS: the stream's consumer groups.
    Groups,
    /// CONSUMERS: the consumers of one group.
    Consumers {
        /// The group.
        group: Bytes,
    },
}

tagged!(About, "XINFO subcommand", {
    0 => Stream {}
    1 => All { count }
    2 => Groups {}
    3 => Consumers { group }
});

fn parse_stream(args: &Args<'_>) -> Result<Parsed, Reply> {
    const COUNT: u64 = 10;
    let key = args.at(2);
    let count = match &args[3..] {
        [] => return Ok(XInfo { key, about: About::Stream }.into()),
        [full] if is(full, "FULL") => Ok(COUNT),
        [full, option, count] if is(full, "FULL") && is(option, "COUNT") => {
            parse_integer(count).map(|count| u64::try_from(count).unwrap_or(COUNT))
        }
        _ => Err(error::wrong_subcommand("xinfo", &args[1])),
    };
    Ok(match count {
        Ok(count) => {
            XInfo { key, about: About::All { count: Some(count).filter(|count| *count > 0) } }
                .into()
        }
        Err(live) => {
            let (kind, absent) = (Kind::Stream, error::fixed(error::NO_SUCH_KEY));
            Parsed::Read(Read::IfKind { key, kind, live, absent })
        }
    })
}

impl ReadCommand for XInfo {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let stream = look_up::<Stream>(state, &self.key)?;
        let stream = stream.ok_or_else(|| error::fixed(error::NO_SUCH_KEY))?;
        match &self.about {
            About::Stream => Ok(map(summary_fields(&stream))),
            About::All { count } => Ok(map(full_fields(state, &stream, limit(*count))?)),
            About::Groups => Ok(Reply::Array(
                stream.groups().iter().map(|item| group_reply(state, &stream, item)).collect(),
            )),
            About::Consumers { group } => {
                let consumers = stream.group(group).ok_or_else(|| no_group(&self.key, group))?;
                let now = state.now().millis();
                let consumer = |item: &Consumer| {
                    let since = |time: u64| now.saturating_sub(time).cast_signed();
                    let inactive =
                        Reply::Integer(consumers.active_time(&item.name).map_or(-1, since));
                    let mut fields = vec![
                        ("name", Reply::Bulk(item.name.clone())),
                        ("pending", length(item.pending.len())),
                        ("idle", Reply::Integer(since(item.seen))),
                    ];
                    fields.extend(reports_active_time(state).then_some(("inactive", inactive)));
                    map(fields)
                };
                Ok(Reply::Array(consumers.consumers().iter().map(consumer).collect()))
            }
        }
    }

    fn counts_down(&self) -> bool {
        matches!(self.about, About::Consumers { .. })
    }
}

/// Returns whether replies have the fields of Redis 7.2. A transaction's reply is replicated state,
/// so they depend on the cluster version.
fn reports_active_time(state: &dyn Access) -> bool {
    state.rules().consumer_active_time()
}

type InfoFields = Vec<(&'static str, Reply)>;

fn map(fields: InfoFields) -> Reply {
    let pair = |(name, value): (&'static str, Reply)| {
        (Reply::Bulk(Bytes::from_static(name.as_bytes())), value)
    };
    Reply::Map(fields.into_iter().map(pair).collect())
}

/// Returns the fields common to both forms of XINFO STREAM.
fn common_fields(stream: &Stream) -> InfoFields {
    let id = |id: Id| Reply::Bulk(id.text());
    vec![
        ("length", length(stream.len())),
        ("radix-tree-keys", length(stream.blocks())),
        ("radix-tree-nodes", length(stream.blocks() + 1)),
        ("last-generated-id", id(stream.last)),
        ("max-deleted-entry-id", id(stream.deleted)),
        ("entries-added", Reply::Integer(stream.added.cast_signed())),
        ("recorded-first-entry-id", id(stream.first().unwrap_or_default())),
    ]
}

fn summary_fields(stream: &Stream) -> InfoFields {
    let entries = || stream.range(Id::ZERO, Id::MAX);
    let (first, last) = (entries().next(), entries().next_back());
    let mut fields = common_fields(stream);
    fields.extend([
        ("groups", length(stream.groups().len())),
        ("first-entry", first.map_or(Reply::Nil, entry_reply)),
        ("last-entry", last.map_or(Reply::Nil, entry_reply)),
    ]);
    fields
}

fn group_reply(state: &dyn Access, stream: &Stream, group: &Consumers) -> Reply {
    let number = |number: Option<i64>| number.map_or(Reply::Nil, Reply::Integer);
    map(vec![
        ("name", Reply::Bulk(group.name.clone())),
        ("consumers", length(group.consumers().len())),
        ("pending", length(group.pending().len())),
        ("last-delivered-id", Reply::Bulk(group.last.text())),
        ("entries-read", number(group.read)),
        ("lag", number(stream.lag(state.rules(), group))),
    ])
}

fn full_fields(state: &dyn Access, stream: &Stream, count: usize) -> Result<InfoFields, Reply> {
    let meter = state.meter();
    let entries = meter.collect(stream.range(Id::ZERO, Id::MAX).take(count).map(entry_reply))?;
    let groups = meter.collect(
        stream.groups().iter().map(|group| full_group_reply(state, stream, group, count)),
    )?;
    let mut fields = common_fields(stream);
    fields.extend([("entries", Reply::Array(entries)), ("groups", Reply::Array(groups))]);
    Ok(fields)
}

fn full_group_reply(state: &dyn Access, stream: &Stream, group: &Consumers, count: usize) -> Reply {
    let number = |number: Option<i64>| number.map_or(Reply::Nil, Reply::Integer);
    let pending =
        group.pending().iter().take(count).map(|item| pending_reply(item, true)).collect();
    let consumer = |item: &Consumer| {
        let owned = item.pending.iter().take(count).filter_map(|id| group.get(*id));
        let seen = Reply::Integer(item.seen.cast_signed());
        let active = Reply::Integer(group.active_time(&item.name).map_or(-1, u64::cast_signed));
        let mut fields = vec![("name", Reply::Bulk(item.name.clone())), ("seen-time", seen)];
        fields.extend(reports_active_time(state).then_some(("active-time", active)));
        fields.extend([
            ("pel-count", length(item.pending.len())),
            ("pending", Reply::Array(owned.map(|item| self::pending_reply(item, false)).collect())),
        ]);
        map(fields)
    };
    map(vec![
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", Reply::Bulk(group.last.text())),
        ("entries-read", number(group.read)),
        ("lag", number(stream.lag(state.rules(), group))),
        ("pel-count", length(group.pending().len())),
        ("pending", Reply::Array(pending)),
        ("consumers", Reply::Array(group.consumers().iter().map(consumer).collect())),
    ])
}

fn pending_reply(pending: &Pending, with_consumer: bool) -> Reply {
    let mut parts = vec![Reply::Bulk(pending.id.text())];
    parts.extend(with_consumer.then(|| Reply::Bulk(pending.consumer.clone())));
    parts.extend([
        Reply::Integer(pending.delivered_at.cast_signed()),
        Reply::Integer(pending.delivery_count),
    ]);
    Reply::Array(parts)
}
