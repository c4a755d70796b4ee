//! Deletion of stream entries under a [`RemovalPolicy`]: XDELEX and XACKDEL.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::collection::stream::{Id, Stream};
use kontiki_values::{Kind, Reply};

use super::groups::IfGroup;
use super::ids::parse_id;
use super::references::RemovalPolicy;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::{get_collection, write_back};
use crate::command::{Parsed, Read};
use crate::{AccessMut, EventClass, Meter};

/// The replies for one id.
const NOT_FOUND: Reply = Reply::Integer(-1);
const DELETED: Reply = Reply::Integer(1);
const STILL_REFERENCED: Reply = Reply::Integer(2);

pub(super) const XDELEX: Entry = Entry::new("xdelex", -5, Group::Stream, "8.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key [condition:KEEPREF|DELREF|ACKED] (ids:IDS numids# id...)")
    .parses_to::<XDelEx>(|args| Ok(parse_delete(args, None)))
    .doc(
        "O(N) for each id, N being the consumer groups",
        "Deletes stream entries, with a policy for unacknowledged ones.",
    );

pub(super) const XACKDEL: Entry = Entry::new("xackdel", -6, Group::Stream, "8.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW update delete", 1, 0, 1)])
    .syntax("key group [condition:KEEPREF|DELREF|ACKED] (ids:IDS numids# id...)")
    .parses_to::<XDelEx>(|args| Ok(parse_delete(args, Some(args.at(2)))))
    .doc(
        "O(N) for each id, N being the consumer groups",
        "Acknowledges pending entries, and deletes them like XDELEX.",
    );

command! {
    /// XDELEX, XACKDEL.
    write 124: XDelEx [key] {
        key: Bytes,
        /// XACKDEL: the group that acknowledges the entries. Ids that it has not pending are skipped.
        group: Option<Bytes>,
        policy: RemovalPolicy,
        ids: Vec<Id>,
    }
}

/// Parses either command. As in Redis, errors rank in this order: the key's type, the options, and
/// the ids, which matter only if the stream and the group exist.
fn parse_delete(args: &Args<'_>, group: Option<Bytes>) -> Parsed {
    let (key, kind) = (args.at(1), Kind::Stream);
    let (policy, words) = match parse_options(&args[2 + usize::from(group.is_some())..]) {
        Ok(options) => options,
        Err(live) => return Parsed::Read(Read::IfKind { key, kind, absent: live.clone(), live }),
    };
    let absent = || Reply::Array(vec![NOT_FOUND; words.len()]);
    match (words.iter().map(|word| parse_id(word, 0)).collect(), group) {
        (Ok(ids), group) => XDelEx { key, group, policy, ids }.into(),
        (Err(live), Some(group)) => IfGroup { key, group, live, absent: absent() }.into(),
        (Err(live), None) => Parsed::Read(Read::IfKind { key, kind, live, absent: absent() }),
    }
}

/// Returns the policy and the unparsed ids.
fn parse_options(mut words: &[Bytes]) -> Result<(RemovalPolicy, &[Bytes]), Reply> {
    const NOT_POSITIVE: &str = "ERR Number of IDs must be a positive integer";
    const TOO_FEW: &str = "ERR The `numids` parameter must match the number of arguments";
    let (mut policy, mut ids) = (None, None);
    loop {
        words = match words {
            [] => break,
            [option, count, rest @ ..] if is(option, "IDS") => {
                let Ok(count @ 1..) = parse_integer(count) else {
                    return Err(error::fixed(NOT_POSITIVE));
                };
                let (listed, rest) =
                    rest.split_at_checked(count as usize).ok_or_else(|| error::fixed(TOO_FEW))?;
                ids = Some(listed);
                rest
            }
            [option, rest @ ..] => {
                let first = RemovalPolicy::from_name(option).filter(|_| policy.is_none());
                policy = Some(first.ok_or_else(|| error::fixed(error::SYNTAX))?);
                rest
            }
        };
    }
    Ok((policy.unwrap_or_default(), ids.ok_or_else(|| error::fixed("ERR IDS option is required"))?))
}

impl XDelEx {
    fn delete(&self, meter: Meter<'_>, stream: &mut Stream, id: Id) -> Result<Reply, Reply> {
        if let Some(name) = &self.group {
            let Some(mut group) = stream.group(name) else { return Ok(NOT_FOUND) };
            if !group.remove(id) {
                return Ok(NOT_FOUND);
            }
            stream.set_group(group);
        }
        if !self.policy.release(meter, stream, id)? {
            return Ok(STILL_REFERENCED);
        }
        // An acknowledgement succeeds even if the entry was deleted earlier.
        Ok(if stream.delete(id) || self.group.is_some() { DELETED } else { NOT_FOUND })
    }
}

impl WriteCommand for XDelEx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (mut stream, expires) = get_collection::<Stream>(state, &self.key)?.unwrap_or_default();
        let (entries, pending) = (stream.len(), pending_count(&stream));
        let replies = self.ids.iter().map(|id| self.delete(state.meter(), &mut stream, *id));
        let replies = replies.collect::<Result<_, _>>()?;
        if stream.len() < entries || pending_count(&stream) < pending {
            write_back(state, &self.key, &stream, expires);
        }
        if stream.len() < entries {
            state.notify(EventClass::Stream, "xdel", &self.key);
        }
        Ok(Reply::Array(replies))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

fn pending_count(stream: &Stream) -> usize {
    stream.groups().iter().map(|group| group.pending().len()).sum()
}
