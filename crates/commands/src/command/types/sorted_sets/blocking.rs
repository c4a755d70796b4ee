//! BZPOPMIN, BZPOPMAX, BZMPOP.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Reply;

use super::pop::{End, ZMPop, count_members, parse_end, pop_members};
use crate::command::Parsed;
use crate::command::Write;
use crate::command::framework::args::Args;
use crate::command::framework::blocking::{Blocking, parse_timeout};
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::reply::key_name;
use crate::command::framework::typed::bulk;
use crate::command::types::lists::{parse_pop_count, split_numkeys};
use crate::{Access, AccessMut};

pub(in crate::command) const COMMANDS: &[&Entry] = &[&BZMPOP, &BZPOPMAX, &BZPOPMIN];

const BZPOPMIN: Entry = Entry::new("bzpopmin", -3, Group::SortedSet, "5.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::Fast])
    .categories(&[Category::SortedSet, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout%")
    .parses_to::<BZPop>(|args| parse_pop(args, End::Min))
    .blocks(|args| parse_blocking_pop(args, End::Min))
    .doc(
        "O(log(N))",
        "Pops the lowest-scored member of the first non-empty sorted set, blocking while all are \
         empty.",
    );

const BZPOPMAX: Entry = Entry::new("bzpopmax", -3, Group::SortedSet, "5.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::Fast])
    .categories(&[Category::SortedSet, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout%")
    .parses_to::<BZPop>(|args| parse_pop(args, End::Max))
    .blocks(|args| parse_blocking_pop(args, End::Max))
    .doc(
        "O(log(N))",
        "Pops the highest-scored member of the first non-empty sorted set, blocking while all are \
         empty.",
    );

command! {
    /// BZPOPMIN, BZPOPMAX.
    write 78: BZPop [keys] { keys: Vec<Bytes>, end: End }
}

fn parse_pop(args: &Args<'_>, end: End) -> Result<Parsed, Reply> {
    parse_timeout(args.last())?;
    Ok(BZPop { keys: args[1..args.len() - 1].to_vec(), end }.into())
}

fn parse_blocking_pop(args: &Args<'_>, end: End) -> Result<Option<Blocking>, Reply> {
    let attempt = |key: &Bytes| BZPop { keys: vec![key.clone()], end }.into();
    let keys = &args[1..args.len() - 1];
    let attempts = keys.iter().map(attempt).collect();
    let whole = (keys.len() > 1).then(|| BZPop { keys: keys.to_vec(), end }.into());
    Ok(Some(Blocking { attempts, whole, timeout_ms: parse_timeout(args.last())? }))
}

impl WriteCommand for BZPop {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        for key in &self.keys {
            if let Some(member) =
                pop_members(state, key, self.end, 1)?.and_then(|popped| popped.into_iter().next())
            {
                let key = Reply::Bulk(key_name(key));
                let reply = vec![key, bulk(&member.name), Reply::Double(member.score)];
                return Ok(Reply::Array(reply));
            }
        }
        Ok(Reply::NilArray)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        count_members(state, &self.keys)
    }

    fn effect_on(&self, key: &Bytes, _: &Reply) -> Option<Write> {
        Some(Self { keys: vec![key.clone()], ..*self }.into())
    }
}

const BZMPOP: Entry = Entry::new("bzmpop", -5, Group::SortedSet, "7.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::MovableKeys])
    .categories(&[Category::SortedSet, Category::Blocking])
    .keys(&[KeySpec {
        flags: "RW access delete",
        begin: Begin::Index(2),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("timeout% numkeys# key... (where:MIN|MAX) [COUNT count]")
    .parser(|args| {
        let (keys, end, count, _) = parse_mpop_args(args)?;
        Ok(ZMPop { keys, end, count }.into())
    })
    .blocks(|args| {
        let (keys, end, count, timeout_ms) = parse_mpop_args(args)?;
        let attempt = |key| ZMPop { keys: vec![key], end, count }.into();
        let attempts = keys.iter().cloned().map(attempt).collect();
        let whole = (keys.len() > 1).then(|| ZMPop { keys, end, count }.into());
        Ok(Some(Blocking { attempts, whole, timeout_ms }))
    })
    .doc("O(K+M*log(N)) for K keys and M members", "Blocking variant of ZMPOP.");

fn parse_mpop_args(args: &Args<'_>) -> Result<(Vec<Bytes>, End, u64, u64), Reply> {
    let timeout_ms = parse_timeout(args.get(1))?;
    let (keys, rest) = split_numkeys(args, 2)?;
    Ok((keys.to_vec(), parse_end(&rest[0])?, parse_pop_count(&rest[1..])?, timeout_ms))
}
