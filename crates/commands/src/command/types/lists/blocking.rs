//! Blocking list commands, such as BLPOP.

use bytes::Bytes;
use kontiki_values::Reply;

use super::{End, LMove, PopFirst, parse_end, parse_pop_count, split_numkeys};
use crate::command::Parsed;
use crate::command::framework::args::Args;
use crate::command::framework::blocking::{Blocking, parse_timeout};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};

pub(crate) const COMMANDS: &[&Entry] = &[&BLMOVE, &BLMPOP, &BLPOP, &BRPOP, &BRPOPLPUSH];

const BLPOP: Entry = Entry::new("blpop", -3, Group::List, "2.0.0")
    .flags(&[Flag::Write, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout%")
    .parser(|args| parse_pop(args, End::Left))
    .blocks(|args| parse_blocking_pop(args, End::Left))
    .doc(
        "O(N) in the number of keys",
        "Pops the head of the first non-empty list, blocking while all are empty.",
    );

const BRPOP: Entry = Entry::new("brpop", -3, Group::List, "2.0.0")
    .flags(&[Flag::Write, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout%")
    .parser(|args| parse_pop(args, End::Right))
    .blocks(|args| parse_blocking_pop(args, End::Right))
    .doc(
        "O(N) in the number of keys",
        "Pops the tail of the first non-empty list, blocking while all are empty.",
    );

fn parse_pop(args: &Args<'_>, end: End) -> Result<Parsed, Reply> {
    parse_timeout(args.last())?;
    let keys = args[1..args.len() - 1].to_vec();
    Ok(PopFirst { keys, end, count: None }.into())
}

fn parse_blocking_pop(args: &Args<'_>, end: End) -> Result<Option<Blocking>, Reply> {
    let timeout_ms = parse_timeout(args.last())?;
    Ok(Some(blocking_pop(&args[1..args.len() - 1], end, None, timeout_ms)))
}

fn blocking_pop(keys: &[Bytes], end: End, count: Option<u64>, timeout_ms: u64) -> Blocking {
    let attempt = |key: &Bytes| PopFirst { keys: vec![key.clone()], end, count }.into();
    let attempts = keys.iter().map(attempt).collect();
    let whole = (keys.len() > 1).then(|| PopFirst { keys: keys.to_vec(), end, count }.into());
    Blocking { attempts, whole, timeout_ms }
}

const BLMPOP: Entry = Entry::new("blmpop", -5, Group::List, "7.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::MovableKeys])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec {
        flags: "RW access delete",
        begin: Begin::Index(2),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("timeout% numkeys# key... (where:LEFT|RIGHT) [COUNT count]")
    .parser(|args| {
        let (keys, end, count, _) = parse_mpop_args(args)?;
        Ok(PopFirst { keys, end, count: Some(count) }.into())
    })
    .blocks(|args| {
        let (keys, end, count, timeout_ms) = parse_mpop_args(args)?;
        Ok(Some(blocking_pop(&keys, end, Some(count), timeout_ms)))
    })
    .doc("O(N) in the number of keys and of elements answered", "Blocking variant of LMPOP.");

fn parse_mpop_args(args: &Args<'_>) -> Result<(Vec<Bytes>, End, u64, u64), Reply> {
    let timeout_ms = parse_timeout(args.get(1))?;
    let (keys, rest) = split_numkeys(args, 2)?;
    Ok((keys.to_vec(), parse_end(rest.first())?, parse_pop_count(&rest[1..])?, timeout_ms))
}

const BLMOVE: Entry = Entry::new("blmove", 6, Group::List, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source destination (wherefrom:LEFT|RIGHT) (whereto:LEFT|RIGHT) timeout%")
    .parser(|args| {
        let command = LMove {
            from: args.at(1),
            to: args.at(2),
            pop: parse_end(args.get(3))?,
            push: parse_end(args.get(4))?,
        };
        parse_timeout(args.last())?;
        Ok(command.into())
    })
    .blocks(|args| parse_blocking_move(args, parse_end(args.get(3))?, parse_end(args.get(4))?))
    .doc("O(1)", "Blocking variant of LMOVE.");

const BRPOPLPUSH: Entry = Entry::new("brpoplpush", 4, Group::List, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source destination timeout%")
    .parser(|args| {
        parse_timeout(args.last())?;
        let (from, to, pop, push) = (args.at(1), args.at(2), End::Right, End::Left);
        Ok(LMove { from, to, pop, push }.into())
    })
    .blocks(|args| parse_blocking_move(args, End::Right, End::Left))
    .doc("O(1)", "Blocking variant of RPOPLPUSH.");

fn parse_blocking_move(args: &Args<'_>, pop: End, push: End) -> Result<Option<Blocking>, Reply> {
    let attempts = vec![LMove { from: args.at(1), to: args.at(2), pop, push }.into()];
    Ok(Some(Blocking { attempts, whole: None, timeout_ms: parse_timeout(args.last())? }))
}
