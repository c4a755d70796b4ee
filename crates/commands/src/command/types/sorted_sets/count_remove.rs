//! Range counts and removals: ZCOUNT, ZLEXCOUNT and the ZREMRANGEBY commands.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::SortedSet;

use super::range::{Range, RangeKind};
use crate::command::Parsed;
use crate::command::framework::args::Args;
use crate::command::framework::declare::{Cost, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::reply::length;
use crate::command::framework::typed::{get_collection, look_up, write_back};
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] =
    &[&ZCOUNT, &ZLEXCOUNT, &ZREMRANGEBYLEX, &ZREMRANGEBYRANK, &ZREMRANGEBYSCORE];

const ZCOUNT: Entry = Entry::new("zcount", 4, Group::SortedSet, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key min% max%")
    .parses_to::<ZCount>(|args| parse_count(args, RangeKind::Score))
    .doc("O(log(N))", "Counts the members in a score range.");

const ZLEXCOUNT: Entry = Entry::new("zlexcount", 4, Group::SortedSet, "2.8.9")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key min max")
    .parses_to::<ZCount>(|args| parse_count(args, RangeKind::Lex))
    .doc("O(log(N))", "Counts the members in a lexicographic range.");

command! {
    /// ZCOUNT, ZLEXCOUNT.
    read 41: ZCount [key] { key: Bytes, range: Range }
}

fn parse_count(args: &Args<'_>, by: RangeKind) -> Result<Parsed, Reply> {
    Ok(ZCount { key: args.at(1), range: Range::parse(by, &args[2], &args[3])? }.into())
}

impl ReadCommand for ZCount {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        Ok(length(self.range.resolve(&set, false, state.rules()).len()))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const ZREMRANGEBYRANK: Entry = Entry::new("zremrangebyrank", 4, Group::SortedSet, "2.0.0")
    .flags(&[Flag::Write])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key start stop#")
    .parses_to::<ZRemRange>(|args| parse_remove(args, RangeKind::Rank))
    .doc("O(log(N)+M) for M members removed", "Removes the members in a rank range.");

const ZREMRANGEBYSCORE: Entry = Entry::new("zremrangebyscore", 4, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Write])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key min% max%")
    .parses_to::<ZRemRange>(|args| parse_remove(args, RangeKind::Score))
    .doc("O(log(N)+M) for M members removed", "Removes the members in a score range.");

const ZREMRANGEBYLEX: Entry = Entry::new("zremrangebylex", 4, Group::SortedSet, "2.8.9")
    .flags(&[Flag::Write])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key min max")
    .parses_to::<ZRemRange>(|args| parse_remove(args, RangeKind::Lex))
    .doc("O(log(N)+M) for M members removed", "Removes the members in a lexicographic range.");

command! {
    /// ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX.
    write 42: ZRemRange [key] { key: Bytes, range: Range }
}

fn parse_remove(args: &Args<'_>, by: RangeKind) -> Result<Parsed, Reply> {
    Ok(ZRemRange { key: args.at(1), range: Range::parse(by, &args[2], &args[3])? }.into())
}

impl WriteCommand for ZRemRange {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut set, expires)) = get_collection::<SortedSet>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let ranks = self.range.resolve(&set, false, state.rules());
        let removed = ranks.len();
        if removed > 0 {
            set.remove_range(state.rules(), ranks);
            let event = match self.range {
                Range::Ranks { .. } => "zremrangebyrank",
                Range::Scores { .. } => "zremrangebyscore",
                Range::Names { .. } => "zremrangebylex",
            };
            state.notify(EventClass::SortedSet, event, &self.key);
            write_back(state, &self.key, &set, expires);
        }
        Ok(length(removed))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}
