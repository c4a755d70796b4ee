//! Consumer group management: XGROUP and XACK.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::tagged;
use kontiki_values::collection::stream::{Group as Consumers, Id, Stream};
use kontiki_values::{Reply, Value};

use super::ids::{After, parse_id};
use crate::command::Parsed;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::{key_name, length};
use crate::command::framework::typed::{get_collection, look_up, write_back};
use crate::{Access, AccessMut, EventClass};

pub(super) const XGROUP: Entry = Entry::new("xgroup", -2, Group::Stream, "5.0.0")
    .subcommands(&[
        Entry::new("xgroup|create", -5, Group::Stream, "5.0.0")
            .flags(&[Flag::Write, Flag::Denyoom])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RW insert", 2, 0, 1)])
            .syntax("key groupname (id:id|$) [MKSTREAM] [ENTRIESREAD entries_read]")
            .parses_to::<XGroup>(parse_create)
            .doc("O(1)", "Creates a consumer group that starts after an id."),
        Entry::new("xgroup|setid", -5, Group::Stream, "5.0.0")
            .flags(&[Flag::Write])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RW update", 2, 0, 1)])
            .syntax("key groupname (id:id|$) [ENTRIESREAD entries_read]")
            .parses_to::<XGroup>(parse_set_id)
            .doc("O(1)", "Sets a consumer group's last-delivered id."),
        Entry::new("xgroup|destroy", 4, Group::Stream, "5.0.0")
            .flags(&[Flag::Write])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RW delete", 2, 0, 1)])
            .syntax("key groupname")
            .parses_to::<XGroup>(|args| parse_subcommand(args, GroupChange::Destroy))
            .doc("O(N) in the number of pending entries", "Deletes a consumer group."),
        Entry::new("xgroup|createconsumer", 5, Group::Stream, "6.2.0")
            .flags(&[Flag::Write, Flag::Denyoom])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RW insert", 2, 0, 1)])
            .syntax("key groupname consumername")
            .parses_to::<XGroup>(|args| {
                parse_subcommand(args, GroupChange::Join { consumer: args.at(4) })
            })
            .doc("O(1)", "Adds a consumer to a consumer group."),
        Entry::new("xgroup|delconsumer", 5, Group::Stream, "5.0.0")
            .flags(&[Flag::Write])
            .categories(&[Category::Stream])
            .keys(&[KeySpec::new("RW delete", 2, 0, 1)])
            .syntax("key groupname consumername")
            .parses_to::<XGroup>(|args| {
                parse_subcommand(args, GroupChange::Leave { consumer: args.at(4) })
            })
            .doc(
                "O(N) in the number of its pending entries",
                "Deletes a consumer and its pending entries, and returns their number.",
            ),
        Entry::new("xgroup|help", 2, Group::Stream, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Stream])
            .doc("O(1)", "Lists the subcommands of XGROUP."),
    ])
    .doc("Depends on the subcommand", "Manages consumer groups.");

command! {
    /// XGROUP, except for HELP.
    write 114: XGroup [key] { key: Bytes, group: Bytes, change: GroupChange }
}

/// An XGROUP subcommand.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupChange {
    /// Creates the group.
    Create {
        /// The initial last-delivered id.
        after: After,
        /// ENTRIESREAD: the number of entries added up to that id, if the client knows it.
        read: Option<i64>,
        /// MKSTREAM: whether to create the stream if it is missing.
        makes_stream: bool,
    },
    /// Sets the group's last-delivered id.
    SetId {
        /// The new last-delivered id.
        after: After,
        /// See [`GroupChange::Create`].
        read: Option<i64>,
    },
    /// Deletes the group.
    Destroy,
    /// Adds a consumer.
    Join {
        /// The consumer's name.
        consumer: Bytes,
    },
    /// Removes a consumer.
    Leave {
        /// The consumer's name.
        consumer: Bytes,
    },
}

tagged!(GroupChange, "XGROUP subcommand", {
    0 => Create { after, read, makes_stream }
    1 => SetId { after, read }
    2 => Destroy {}
    3 => Join { consumer }
    4 => Leave { consumer }
});

fn parse_subcommand(args: &Args<'_>, change: GroupChange) -> Result<Parsed, Reply> {
    Ok(XGroup { key: args.at(2), group: args.at(3), change }.into())
}

fn parse_create(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (read, makes_stream) = parse_options(args, true)?;
    parse_subcommand(
        args,
        GroupChange::Create { after: After::parse(&args[4]), read, makes_stream },
    )
}

fn parse_set_id(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (read, _) = parse_options(args, false)?;
    let after = match &args[4][..] {
        b"-" => After::Id { id: Id::ZERO },
        b"+" => After::Id { id: Id::MAX },
        _ => After::parse(&args[4]),
    };
    parse_subcommand(args, GroupChange::SetId { after, read })
}

/// Parses the ENTRIESREAD and MKSTREAM options.
fn parse_options(args: &Args<'_>, is_create: bool) -> Result<(Option<i64>, bool), Reply> {
    let (mut read, mut makes_stream) = (None, false);
    let mut rest = args[5..].iter();
    while let Some(option) = rest.next() {
        if is_create && is(option, "MKSTREAM") {
            makes_stream = true;
        } else if let Some(number) = rest.next().filter(|_| is(option, "ENTRIESREAD")) {
            read = match parse_integer(number)? {
                -1 => None,
                read @ 0.. => Some(read),
                _ => {
                    let text = "ERR value for ENTRIESREAD must be positive or -1";
                    return Err(error::fixed(text));
                }
            };
        } else {
            return Err(error::wrong_subcommand("xgroup", &args[1]));
        }
    }
    Ok((read, makes_stream))
}

/// Returns the error for a missing consumer group.
pub(super) fn no_group(key: &Bytes, group: &[u8]) -> Reply {
    let (key, group) = (key_name(key), error::truncate(group, usize::MAX));
    let key = error::truncate(&key, usize::MAX);
    error::concat(&[b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"])
}

/// Returns the error for a missing stream or consumer group. `command` is appended to the message.
pub(super) fn no_key_or_group(key: &Bytes, group: &[u8], command: &str) -> Reply {
    let (key, group) = (key_name(key), error::truncate(group, usize::MAX));
    let key = error::truncate(&key, usize::MAX);
    let group = [b"' or consumer group '", group, b"'", command.as_bytes()].concat();
    error::concat(&[b"NOGROUP No such key '", key, &group])
}

impl WriteCommand for XGroup {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let found = get_collection::<Stream>(state, &self.key)?;
        let may_create = matches!(self.change, GroupChange::Create { makes_stream: true, .. });
        if found.is_none() && !may_create {
            return Err(error::fixed(
                "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
                 want to use the MKSTREAM option to create an empty stream automatically.",
            ));
        }
        let (mut stream, expires) = found.unwrap_or_default();

        let group = stream.group(&self.group);
        let existing = || group.clone().ok_or_else(|| no_group(&self.key, &self.group));
        let (reply, event) = match &self.change {
            GroupChange::Create { after, read, .. } => {
                let last = after.id(&stream)?;
                if group.is_some() {
                    return Err(error::fixed("BUSYGROUP Consumer Group name already exists"));
                }
                stream.set_group(Consumers::new(&self.group, last, *read));
                (Reply::Ok, Some("xgroup-create"))
            }
            GroupChange::SetId { after, read } => {
                let mut group = existing()?;
                (group.last, group.read) = (after.id(&stream)?, *read);
                stream.set_group(group);
                (Reply::Ok, Some("xgroup-setid"))
            }
            GroupChange::Destroy => {
                let existed = stream.remove_group(&self.group);
                (Reply::Integer(i64::from(existed)), existed.then_some("xgroup-destroy"))
            }
            GroupChange::Join { consumer } => {
                let mut group = existing()?;
                let is_new = group.consumer(consumer).is_none();
                if is_new {
                    mark_seen(state, &mut group, consumer);
                }
                stream.set_group(group);
                (Reply::Integer(i64::from(is_new)), is_new.then_some(NEW_CONSUMER))
            }
            GroupChange::Leave { consumer } => {
                let mut group = existing()?;
                let existed = group.consumer(consumer).is_some();
                let pending = group.remove_consumer(consumer);
                stream.set_group(group);
                (length(pending), existed.then_some("xgroup-delconsumer"))
            }
        };
        write_back(state, &self.key, &stream, expires);
        event.into_iter().for_each(|name| state.notify(EventClass::Stream, name, &self.key));
        Ok(reply)
    }
}

/// Returns whether a request that acquires no entry creates and refreshes its consumer.
pub(super) fn records_polls(state: &dyn Access) -> bool {
    state.rules().polls_refresh_consumer()
}

/// Creates or refreshes a consumer. Below cluster version 5, that also sets its active time.
pub(super) fn mark_seen(state: &dyn Access, group: &mut Consumers, consumer: &[u8]) {
    match records_polls(state) {
        true => group.mark_seen(consumer, state.clock().millis()),
        false => group.touch_consumer(consumer, state.clock().millis()),
    }
}

/// The notification name for a newly created consumer.
const NEW_CONSUMER: &str = "xgroup-createconsumer";

/// Writes a stream back with a group that a request of `consumer` has modified. Emits a notification
/// if the consumer was created.
///
/// From cluster version 6, a request that has only refreshed its consumer does not count as a write
/// for `WATCH` and client-side caches. `is_delivery` tells whether it has delivered or claimed entries.
pub(super) fn write_back_group(
    state: &mut dyn AccessMut,
    (key, mut stream, expires): (&Bytes, Stream, Option<LogTime>),
    group: Consumers,
    consumer: &[u8],
    is_delivery: bool,
) {
    let before = stream.group(&group.name).filter(|before| before.consumer(consumer).is_some());
    if before.is_none() && group.consumer(consumer).is_some() {
        state.notify(EventClass::Stream, NEW_CONSUMER, key);
    }
    let progress = |group: &Consumers| (group.last, group.pending().len());
    let is_refresh = !is_delivery && before.is_some_and(|it| progress(&it) == progress(&group));
    stream.set_group(group);
    if is_refresh && state.rules().unversioned_refresh() {
        state.put_unversioned(key, Value::of(&stream), expires);
    } else {
        write_back(state, key, &stream, expires);
    }
}

pub(super) const XACK: Entry = Entry::new("xack", -4, Group::Stream, "5.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key group id...")
    .parses_to::<XAck>(|args| {
        let (key, group) = (args.at(1), args.at(2));
        let ids = args[3..].iter().map(|argument| parse_id(argument, 0)).collect();
        Ok(match ids {
            Ok(ids) => XAck { key, group, ids }.into(),
            Err(live) => IfGroup { key, group, live, absent: Reply::Integer(0) }.into(),
        })
    })
    .also::<IfGroup>()
    .doc("O(1) for each id", "Acknowledges entries, removing them from the pending entries list.");

command! {
    /// XACK.
    write 116: XAck [key] { key: Bytes, group: Bytes, ids: Vec<Id> }
}

impl WriteCommand for XAck {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut stream, expires)) = get_collection::<Stream>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let Some(mut group) = stream.group(&self.group) else { return Ok(Reply::Integer(0)) };
        let acknowledged = self.ids.iter().filter(|id| group.remove(**id)).count();
        if acknowledged > 0 {
            stream.set_group(group);
            write_back(state, &self.key, &stream, expires);
        }
        Ok(length(acknowledged))
    }

    fn only_frees(&self, _: kontiki_types::LogTime) -> bool {
        true
    }
}

command! {
    /// One of two precomputed replies, for argument errors that Redis reports only after it has
    /// found the consumer group.
    read 113: IfGroup [key] {
        key: Bytes,
        group: Bytes,
        /// The reply if the group exists.
        live: Reply,
        /// The reply if the group does not exist.
        absent: Reply,
    }
}

impl ReadCommand for IfGroup {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let stream = look_up::<Stream>(state, &self.key)?.unwrap_or_default();
        let found = stream.group(&self.group);
        Ok(if found.is_some() { self.live.clone() } else { self.absent.clone() })
    }
}
