//! Command table entries: the metadata that COMMAND reports, and each command's parser.

use bytes::Bytes;

use super::args::Parser;
use super::blocking::BlockingParser;
use super::declare::{CommandEncoding, Declared};
pub use super::flags::{Category, Flag, Group};
use crate::command::numeric::text;

/// One command or subcommand.
#[derive(Debug)]
pub struct Entry {
    /// The lower-case name. A subcommand's includes its container: `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, including the command and subcommand names. If negative, a minimum.
    pub arity: i8,
    /// The documentation group.
    pub group: Group,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// The command flags, in Redis' order.
    pub flags: &'static [Flag],
    /// The key specifications.
    pub key_specs: &'static [KeySpec],
    /// The command tips for cluster clients.
    pub tips: &'static [&'static str],
    /// The subcommands, if this is a container command.
    pub subcommands: &'static [Entry],
    /// The time complexity, in big-O notation.
    pub complexity: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// The differences from Redis, as prose; empty if there are none.
    pub differs: &'static str,
    /// `name` without a subcommand.
    command: &'static str,
    /// `flags` as a bit set.
    flag_bits: u32,
    /// Whether there are key specifications, and they find every key that the command accesses.
    names_all_keys: bool,
    categories: &'static [Category],
    pub(crate) syntax: &'static str,
    pub(crate) parser: Option<Parser>,
    pub(crate) blocking_parser: Option<BlockingParser>,
    pub(crate) encoding: Option<CommandEncoding>,
    pub(crate) other_encoding: Option<CommandEncoding>,
}

impl Entry {
    /// Returns the keys among a request's arguments.
    pub fn request_keys<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let specs = self.key_specs.iter().filter(|spec| spec.flags != "not_key");
        specs.flat_map(|spec| spec.positions(args)).filter_map(|position| args.get(position))
    }

    pub(crate) const fn new(
        name: &'static str,
        arity: i8,
        group: Group,
        since: &'static str,
    ) -> Self {
        let mut bar = 0;
        while bar < name.len() && name.as_bytes()[bar] != b'|' {
            bar += 1;
        }
        Self {
            name,
            command: name.split_at(bar).0,
            flag_bits: 0,
            names_all_keys: false,
            arity,
            group,
            since,
            flags: &[],
            key_specs: &[],
            tips: &[],
            subcommands: &[],
            complexity: "",
            summary: "",
            differs: "",
            categories: &[],
            syntax: "",
            parser: None,
            blocking_parser: None,
            encoding: None,
            other_encoding: None,
        }
    }

    pub(crate) const fn flags(self, flags: &'static [Flag]) -> Self {
        let (mut flag_bits, mut at) = (0, 0);
        while at < flags.len() {
            flag_bits |= 1 << flags[at] as u32;
            at += 1;
        }
        Self { flags, flag_bits, ..self }
    }

    pub(crate) const fn categories(self, categories: &'static [Category]) -> Self {
        Self { categories, ..self }
    }

    pub(crate) const fn keys(self, key_specs: &'static [KeySpec]) -> Self {
        let mut names_all_keys = !key_specs.is_empty() && !matches!(self.group, Group::Scripting);
        let mut at = 0;
        while at < key_specs.len() {
            names_all_keys &= !matches!(key_specs[at].begin, Begin::Unknown);
            at += 1;
        }
        Self { key_specs, names_all_keys, ..self }
    }

    pub(crate) const fn tips(self, tips: &'static [&'static str]) -> Self {
        Self { tips, ..self }
    }

    pub(crate) const fn syntax(self, syntax: &'static str) -> Self {
        Self { syntax, ..self }
    }

    /// Sets a parser that has no command type of its own.
    pub(crate) const fn parser(self, parser: Parser) -> Self {
        Self { parser: Some(parser), ..self }
    }

    /// Sets a parser and registers `C` as its command type. The parser may also return commands
    /// that other entries register.
    pub(crate) const fn parses_to<C: Declared>(self, parser: Parser) -> Self {
        Self { parser: Some(parser), encoding: Some(C::ENCODING), ..self }
    }

    /// Makes the command block as specified by `parser`, except inside transactions and scripts.
    pub(crate) const fn blocks(self, parser: BlockingParser) -> Self {
        Self { blocking_parser: Some(parser), ..self }
    }

    /// Registers `C` as a second command type of this entry.
    pub(crate) const fn also<C: Declared>(self) -> Self {
        assert!(self.other_encoding.is_none(), "an entry has room for one other encoding");
        Self { other_encoding: Some(C::ENCODING), ..self }
    }

    pub(crate) const fn subcommands(self, subcommands: &'static [Entry]) -> Self {
        Self { subcommands, ..self }
    }

    pub(crate) const fn doc(self, complexity: &'static str, summary: &'static str) -> Self {
        Self { complexity, summary, ..self }
    }

    pub(crate) const fn differs(self, differs: &'static str) -> Self {
        Self { differs, ..self }
    }

    /// Returns whether the arity allows this many arguments, including the name.
    pub const fn accepts(&self, arguments: usize) -> bool {
        let expected = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arguments >= expected } else { arguments == expected }
    }

    /// Returns whether the command has `flag`.
    pub fn is(&self, flag: Flag) -> bool {
        self.flag_bits & 1 << flag as u32 != 0
    }

    /// Returns whether the command may write or be propagated. As in Redis, this includes
    /// publishing and running scripts.
    pub fn may_write(&self) -> bool {
        const MAY: [&str; 6] = ["eval", "evalsha", "fcall", "pfcount", "publish", "spublish"];
        self.is(Flag::Write) || MAY.contains(&self.name)
    }

    /// Returns the command's name, or the container's name for a subcommand.
    pub fn command(&self) -> &'static str {
        self.command
    }

    /// Returns whether the node answers the command without the state machine.
    #[inline]
    pub fn is_local(&self) -> bool {
        self.parser.is_none() && self.subcommands.iter().all(|sub| sub.parser.is_none())
    }

    /// Returns whether this is a plain data command: it accesses only keys among its arguments, never
    /// blocks, and is not a subcommand.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.names_all_keys
            && self.parser.is_some()
            && !self.is(Flag::Blocking)
            && self.command.len() == self.name.len()
    }

    /// Returns the ACL categories in Redis' order, including those implied by flags.
    pub fn categories_all(&self) -> impl Iterator<Item = Category> {
        Category::ALL.into_iter().filter(|category| {
            self.categories.contains(category)
                || match category {
                    // As in Redis, read-only scripting commands are not in `@read`.
                    Category::Read => {
                        self.is(Flag::Readonly) && !self.categories.contains(&Category::Scripting)
                    }
                    Category::Write => self.is(Flag::Write),
                    Category::Admin | Category::Dangerous => self.is(Flag::Admin),
                    Category::Fast => self.is(Flag::Fast),
                    Category::Slow => !self.is(Flag::Fast),
                    _ => false,
                }
        })
    }

    /// Returns the legacy (first, last, step) range of the keys at fixed positions. A negative
    /// `last` counts from the end. All three are 0 if there are no such keys.
    pub fn key_range(&self) -> (i32, i32, i32) {
        let mut ranges = self.key_specs.iter().filter_map(|spec| match (spec.begin, spec.find) {
            (Begin::Index(first), Find::Range { last, step, .. }) => {
                let first = first as i32;
                Some((first, if last < 0 { last } else { first + last }, step as i32))
            }
            _ => None,
        });
        let Some((first, last, step)) = ranges.next() else { return (0, 0, 0) };
        // A negative position counts from the end, so it lies beyond every positive one.
        let last = ranges.fold(last, |last_so_far, (_, next_last, _)| {
            if last_so_far < 0 || next_last < 0 {
                last_so_far.min(next_last)
            } else {
                last_so_far.max(next_last)
            }
        });
        (first, last, step)
    }

    /// Returns the subcommand called `name`, ignoring case.
    pub fn subcommand(&'static self, name: &[u8]) -> Option<&'static Self> {
        self.subcommand_index(name).map(|position| &self.subcommands[position])
    }

    pub(crate) fn subcommand_index(&self, name: &[u8]) -> Option<usize> {
        let prefix_len = self.name.len() + 1;
        let mut subcommands = self.subcommands.iter();
        subcommands.position(|sub| sub.name.as_bytes()[prefix_len..].eq_ignore_ascii_case(name))
    }
}

/// A Redis key specification: the positions of some of a command's keys, and how they are accessed.
#[derive(Debug)]
pub struct KeySpec {
    /// Redis' key flags, separated by spaces: `RO access`.
    pub flags: &'static str,
    /// The position where the search for keys starts (`begin_search`).
    pub begin: Begin,
    /// The rule that selects keys from there on (`find_keys`).
    pub find: Find,
}

/// The `begin_search` step of a key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// A fixed position.
    Index(usize),
    /// The position after a keyword, which is searched for from the given index. As in the
    /// command's parser, an operand of another option does not match, and the last of repeated
    /// options wins.
    Keyword(&'static str, usize),
    /// A position that COMMAND reports as unknown.
    Unknown,
}

/// The `find_keys` step of a key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// A range of arguments.
    Range {
        /// The position of the last key, relative to the first. If negative, relative to the end of
        /// the request.
        last: i32,
        /// The distance between consecutive keys.
        step: usize,
        /// The number of equal parts in the rest of the request, of which the first holds the keys.
        /// 0 means that the rest is not divided.
        limit: usize,
    },
    /// A number of keys given by a `numkeys` argument. Positions are relative to the start of the
    /// search.
    Count {
        /// The position of `numkeys`.
        at: usize,
        /// The position of the first key.
        first: usize,
        /// The distance between consecutive keys.
        step: usize,
    },
    /// Keys whose names depend on stored data.
    Unknown,
    /// The operand of the last `word` option. COMMAND reports this as unknown.
    Option {
        /// The option's keyword.
        word: &'static str,
        /// The position of the first option.
        from: usize,
        /// The other options with their operand counts, so that operands are not mistaken for
        /// options.
        others: &'static [(&'static str, usize)],
    },
}

impl KeySpec {
    /// Creates a range specification from position `first` to `first + last`. A negative `last`
    /// counts from the end.
    pub(crate) const fn new(flags: &'static str, first: usize, last: i32, step: usize) -> Self {
        let find = Find::Range { last, step, limit: 0 };
        Self { flags, begin: Begin::Index(first), find }
    }

    /// Returns the keys of a request.
    pub(crate) fn keys<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        self.positions(args).filter_map(|at| args.get(at))
    }

    /// Returns the positions of the keys.
    pub(crate) fn positions(&self, args: &[Bytes]) -> impl Iterator<Item = usize> + use<> {
        let (first, last, step) = self.span(args).unwrap_or((1, 0, 1));
        (first..=last).step_by(step)
    }

    /// Returns the positions of the first and last key, and the step between keys.
    fn span(&self, args: &[Bytes]) -> Option<(usize, usize, usize)> {
        let begin = match self.begin {
            Begin::Index(at) => at,
            Begin::Keyword(word, from) => match self.find {
                // The keyword ends the options, which start right after the command name.
                Find::Range { last: ..0, .. } => positions_after(args, word, 1, OPERANDS).next()?,
                _ => positions_after(args, word, from, OPERANDS).last()?,
            },
            Begin::Unknown => 0,
        };
        let (first, last, step) = match self.find {
            Find::Range { last, step, limit } => {
                let rest = args.len().checked_sub(begin)?;
                let part = rest.checked_div(limit).unwrap_or(rest);
                let last = usize::try_from(last)
                    .ok()
                    .or_else(|| part.checked_sub(last.unsigned_abs() as usize))?;
                (begin, begin + last, step)
            }
            Find::Count { at, first, step } => {
                let count = usize::try_from(text::parse_i64(args.get(begin + at)?)?).ok()?;
                let length = count.checked_sub(1)?.saturating_mul(step);
                (begin + first, length.saturating_add(begin + first), step)
            }
            Find::Unknown => return None,
            Find::Option { word, from, others } => {
                let position = positions_after(args, word, from, others).last()?;
                (position, position, 1)
            }
        };
        Some((first, last.min(args.len() - 1), step))
    }
}

/// The options that take operands, with their operand counts, in commands with a
/// [`Begin::Keyword`].
const OPERANDS: &[(&str, usize)] =
    &[("BLOCK", 1), ("COUNT", 1), ("GROUP", 2), ("STORE", 1), ("STOREDIST", 1)];

/// Returns the position after each occurrence of the option `word`, skipping the operands of
/// `others`.
fn positions_after<'a>(
    args: &'a [Bytes],
    word: &'a str,
    from: usize,
    others: &'a [(&str, usize)],
) -> impl Iterator<Item = usize> + 'a {
    let mut at = from;
    std::iter::from_fn(move || {
        while at + 1 < args.len() {
            let option = &args[at];
            let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            if is(word) {
                at += 2;
                return Some(at - 1);
            }
            let other = others.iter().find(|(other, _)| is(other));
            at += 1 + other.map_or(0, |(_, operands)| *operands);
        }
        None
    })
}
