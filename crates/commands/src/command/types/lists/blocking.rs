//! Blocking list commands, such as BLPOP.

use bytes::Bytes;
use kontiki_values::Reply;

use super::{End, LMove, PopFirst, counted_keys, end, pop_count};
use crate::command::Parsed;
use crate::command::framework::args::Args;
use crate::command::framework::blocking::{Blocking, timeout};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};

pub(crate) const COMMANDS: &[&Entry] = &[&BLMOVE, &BLMPOP, &BLPOP, &BRPOP, &BRPOPLPUSH];

const BLPOP: Entry = Entry::new("blpop", -3, Group::List, "2.0.0")
    .flags(&[Flag::Write, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout:double")
    .parser(|args| pop(args, End::Left))
    .blocks(|args| wait_to_pop(args, End::Left))
    .doc(
        "O(N) in the number of keys",
        "Pops the head of the first non-empty list, blocking while all are empty.",
    );

const BRPOP: Entry = Entry::new("brpop", -3, Group::List, "2.0.0")
    .flags(&[Flag::Write, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout:double")
    .parser(|args| pop(args, End::Right))
    .blocks(|args| wait_to_pop(args, End::Right))
    .doc(
        "O(N) in the number of keys",
        "Pops the tail of the first non-empty list, blocking while all are empty.",
    );

fn pop(args: &Args<'_>, end: End) -> Result<Parsed, Reply> {
    timeout(args.last())?;
    let keys = args[1..args.len() - 1].to_vec();
    Ok(PopFirst { keys, end, count: None }.into())
}

fn wait_to_pop(args: &Args<'_>, end: End) -> Result<Option<Blocking>, Reply> {
    let timeout_ms = timeout(args.last())?;
    Ok(Some(of_keys(&args[1..args.len() - 1], end, None, timeout_ms)))
}

fn of_keys(keys: &[Bytes], end: End, count: Option<u64>, timeout_ms: u64) -> Blocking {
    let attempt = |key: &Bytes| PopFirst { keys: vec![key.clone()], end, count }.into();
    let attempts = keys.iter().map(attempt).collect();
    Blocking { attempts, whole: None, timeout_ms }
}

const BLMPOP: Entry = Entry::new("blmpop", -5, Group::List, "7.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::MovableKeys])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec {
        flags: "RW access delete",
        begin: Begin::Index(2),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("timeout:double numkeys:integer key... (where:LEFT|RIGHT) [COUNT count]")
    .parser(|args| {
        let (keys, end, count, _) = pop_many(args)?;
        Ok(PopFirst { keys, end, count: Some(count) }.into())
    })
    .blocks(|args| {
        let (keys, end, count, timeout_ms) = pop_many(args)?;
        Ok(Some(of_keys(&keys, end, Some(count), timeout_ms)))
    })
    .doc("O(N) in the number of keys and of elements answered", "Blocking variant of LMPOP.");

fn pop_many(args: &Args<'_>) -> Result<(Vec<Bytes>, End, u64, u64), Reply> {
    let timeout_ms = timeout(args.get(1))?;
    let (keys, rest) = counted_keys(args, 2)?;
    Ok((keys.to_vec(), end(rest.first())?, pop_count(&rest[1..])?, timeout_ms))
}

const BLMOVE: Entry = Entry::new("blmove", 6, Group::List, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source:key destination:key (wherefrom:LEFT|RIGHT) (whereto:LEFT|RIGHT) timeout:double")
    .parser(|args| {
        let command = LMove {
            from: args.at(1),
            to: args.at(2),
            pop: end(args.get(3))?,
            push: end(args.get(4))?,
        };
        timeout(args.last())?;
        Ok(command.into())
    })
    .blocks(|args| wait_to_move(args, end(args.get(3))?, end(args.get(4))?))
    .doc("O(1)", "Blocking variant of LMOVE.");

const BRPOPLPUSH: Entry = Entry::new("brpoplpush", 4, Group::List, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source:key destination:key timeout:double")
    .parser(|args| {
        timeout(args.last())?;
        let (from, to, pop, push) = (args.at(1), args.at(2), End::Right, End::Left);
        Ok(LMove { from, to, pop, push }.into())
    })
    .blocks(|args| wait_to_move(args, End::Right, End::Left))
    .doc("O(1)", "Blocking variant of RPOPLPUSH.");

fn wait_to_move(args: &Args<'_>, pop: End, push: End) -> Result<Option<Blocking>, Reply> {
    let attempts = vec![LMove { from: args.at(1), to: args.at(2), pop, push }.into()];
    Ok(Some(Blocking { attempts, whole: None, timeout_ms: timeout(args.last())? }))
}
