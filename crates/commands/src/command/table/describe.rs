//! Replies to COMMAND and the HELP subcommands, generated from the command table.

use bytes::Bytes;
use kontiki_values::Reply;

use super::{
    Begin, Category, Entry, Find, KeySpec, all, keys_and_specs, keys_of, lookup_full, parse,
    resolve, syntax,
};
use crate::command::framework::error;
use crate::command::{Parsed, Write, glob};

/// Executes COMMAND or one of its subcommands. `args` excludes the word COMMAND.
pub fn command(args: &[Bytes]) -> Reply {
    let Some((name, rest)) = args.split_first() else {
        return Reply::Array(all().map(info).collect());
    };
    let mut request = vec![Bytes::from_static(b"command")];
    request.extend_from_slice(args);
    let entry = match resolve(&request) {
        Ok(entry) => entry,
        Err(error) => return error,
    };
    match entry.name {
        "command|count" => Reply::Integer(all().count() as i64),
        "command|info" if rest.is_empty() => Reply::Array(all().map(info).collect()),
        "command|info" => {
            let describe = |name: &Bytes| lookup_full(name).map_or(Reply::Nil, info);
            Reply::Array(rest.iter().map(describe).collect())
        }
        "command|docs" if rest.is_empty() => Reply::Map(all().map(docs_entry).collect()),
        "command|docs" => {
            Reply::Map(rest.iter().filter_map(|name| lookup_full(name)).map(docs_entry).collect())
        }
        "command|list" => list(rest),
        "command|getkeys" => match keys_of(rest) {
            Ok(keys) => Reply::Array(keys.into_iter().cloned().map(Reply::Bulk).collect()),
            Err(error) => error,
        },
        "command|getkeysandflags" => match keys_and_specs(rest) {
            Ok(keys) => {
                let pair = |(key, spec): (&Bytes, &KeySpec)| {
                    let flags = Reply::Set(words(key_flags(rest, spec)));
                    Reply::Array(vec![Reply::Bulk(key.clone()), flags])
                };
                Reply::Array(keys.into_iter().map(pair).collect())
            }
            Err(error) => error,
        },
        "command|help" => super::lookup(b"command").map_or(Reply::Nil, help),
        _ => error::unknown_subcommand("command", name),
    }
}

/// Builds a container command's HELP reply: its subcommands with their syntax and summaries.
pub fn help(entry: &'static Entry) -> Reply {
    let mut lines = vec![format!("{} has these subcommands:", entry.name.to_ascii_uppercase())];
    for sub in entry.subcommands {
        let name = sub.name[entry.name.len() + 1..].to_ascii_uppercase();
        lines.push(format!("{name} {}", syntax::readable(sub.syntax)).trim_end().to_owned());
        lines.push(format!("    {}", sub.summary));
    }
    Reply::Array(lines.into_iter().map(|line| Reply::Status(line.into())).collect())
}

fn bulk(text: &'static str) -> Reply {
    Reply::Bulk(Bytes::from_static(text.as_bytes()))
}

fn words(words: &'static str) -> Vec<Reply> {
    words.split(' ').map(Reply::Simple).collect()
}

fn info(entry: &'static Entry) -> Reply {
    let (first, last, step) = entry.key_range();
    Reply::Array(vec![
        bulk(entry.name),
        Reply::Integer(i64::from(entry.arity)),
        Reply::Set(entry.flags.iter().map(|flag| Reply::Simple(flag.word())).collect()),
        Reply::Integer(i64::from(first)),
        Reply::Integer(i64::from(last)),
        Reply::Integer(i64::from(step)),
        Reply::Set(entry.categories_all().map(|category| Reply::Simple(category.word())).collect()),
        Reply::Set(entry.tips.iter().map(|tip| bulk(tip)).collect()),
        Reply::Set(entry.key_specs.iter().map(key_spec).collect()),
        Reply::Set(entry.subcommands.iter().map(info).collect()),
    ])
}

fn key_spec(spec: &'static KeySpec) -> Reply {
    let number = |name, number: usize| (bulk(name), Reply::Integer(number as i64));
    let part = |kind, fields| {
        Reply::Map(vec![(bulk("type"), bulk(kind)), (bulk("spec"), Reply::Map(fields))])
    };
    let begin = match spec.begin {
        Begin::Index(at) => part("index", vec![number("index", at)]),
        Begin::Keyword(word, from) => {
            part("keyword", vec![(bulk("keyword"), bulk(word)), number("startfrom", from)])
        }
        Begin::Unknown => part("unknown", Vec::new()),
    };
    let find = match spec.find {
        Find::Range { last, step, limit } => {
            let last = (bulk("lastkey"), Reply::Integer(i64::from(last)));
            part("range", vec![last, number("keystep", step), number("limit", limit)])
        }
        Find::Count { at, first, step } => part(
            "keynum",
            vec![number("keynumidx", at), number("firstkey", first), number("keystep", step)],
        ),
        Find::Unknown | Find::Option { .. } => part("unknown", Vec::new()),
    };
    Reply::Map(vec![
        (bulk("flags"), Reply::Set(words(spec.flags))),
        (bulk("begin_search"), begin),
        (bulk("find_keys"), find),
    ])
}

fn docs_entry(entry: &'static Entry) -> (Reply, Reply) {
    let mut fields = vec![
        (bulk("summary"), bulk(entry.summary)),
        (bulk("since"), bulk(entry.since)),
        (bulk("group"), bulk(entry.group.word())),
        (bulk("complexity"), bulk(entry.complexity)),
    ];
    if !entry.syntax.is_empty() {
        fields.push((bulk("arguments"), Reply::Array(syntax::arguments(entry.syntax))));
    }
    if !entry.subcommands.is_empty() {
        let subcommands = entry.subcommands.iter().map(docs_entry).collect();
        fields.push((bulk("subcommands"), Reply::Map(subcommands)));
    }
    (bulk(entry.name), Reply::Map(fields))
}

/// Returns a key's flags, resolving `variable_flags` from the arguments.
pub(in crate::command) fn key_flags(args: &[Bytes], spec: &KeySpec) -> &'static str {
    if !spec.flags.contains("variable_flags") {
        return spec.flags;
    }
    match parse(args, 0) {
        Ok(Parsed::Write(Write::Data(command))) => command.key_flags(),
        Ok(Parsed::Read(_)) => "RO access",
        _ => "RW access update",
    }
}

fn list(args: &[Bytes]) -> Reply {
    let names: Vec<&'static str> = match args {
        [] => filter_names(|_| true),
        [filter, kind, value] if filter.eq_ignore_ascii_case(b"FILTERBY") => {
            if kind.eq_ignore_ascii_case(b"MODULE") {
                // There are no modules.
                Vec::new()
            } else if kind.eq_ignore_ascii_case(b"ACLCAT") {
                let has_name = |category: &Category| {
                    category.word().as_bytes()[1..].eq_ignore_ascii_case(value)
                };
                filter_names(|entry| entry.categories_all().any(|category| has_name(&category)))
            } else if kind.eq_ignore_ascii_case(b"PATTERN") {
                let pattern = value.to_ascii_lowercase();
                filter_names(|entry| glob::matches(&pattern, entry.name.as_bytes()))
            } else {
                return error::fixed(error::SYNTAX);
            }
        }
        _ => return error::fixed(error::SYNTAX),
    };
    Reply::Array(names.into_iter().map(bulk).collect())
}

/// Returns the names of the commands and subcommands that pass `predicate`.
fn filter_names(predicate: impl Fn(&Entry) -> bool) -> Vec<&'static str> {
    let with_subcommands = all().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands));
    with_subcommands.filter(|entry| predicate(entry)).map(|entry| entry.name).collect()
}
