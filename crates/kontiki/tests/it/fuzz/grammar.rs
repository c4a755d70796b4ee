//! The grammar of every command, from the command table's answer to COMMAND DOCS.

use bytes::Bytes;
use kontiki_commands::table::{self, Entry};
use kontiki_values::Reply;

/// A command or subcommand.
pub(super) struct Grammar {
    pub(super) entry: &'static Entry,
    pub(super) arguments: Vec<Argument>,
    /// The keywords of all its arguments.
    pub(super) tokens: Vec<Bytes>,
}

/// An argument, or a group of arguments.
pub(super) struct Argument {
    pub(super) name: String,
    /// The type in COMMAND DOCS: `key`, `integer`, `oneof`, `block`, …
    pub(super) kind: String,
    pub(super) token: Option<Bytes>,
    pub(super) is_optional: bool,
    pub(super) is_repeatable: bool,
    pub(super) parts: Vec<Argument>,
}

/// Returns the grammars of all commands and subcommands.
pub(super) fn all() -> Vec<Grammar> {
    let entries = table::all().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands));
    entries.map(grammar).collect()
}

fn grammar(entry: &'static Entry) -> Grammar {
    let docs = table::command(&["docs".into(), entry.name.into()]);
    let arguments = arguments(field(&docs, entry.name).expect("documentation"));
    let mut tokens = Vec::new();
    let mut pending: Vec<&Argument> = arguments.iter().collect();
    while let Some(argument) = pending.pop() {
        tokens.extend(argument.token.clone());
        pending.extend(&argument.parts);
    }
    Grammar { entry, arguments, tokens }
}

fn arguments(docs: &Reply) -> Vec<Argument> {
    let Some(Reply::Array(all)) = field(docs, "arguments") else { return Vec::new() };
    all.iter().map(argument).collect()
}

fn argument(docs: &Reply) -> Argument {
    let bytes = |name| match field(docs, name) {
        Some(Reply::Bulk(bytes)) => Some(bytes.clone()),
        _ => None,
    };
    let text = |name| String::from_utf8(bytes(name).expect(name).to_vec()).expect("text");
    let has = |flag| matches!(field(docs, "flags"), Some(Reply::Set(flags)) if flags.contains(&Reply::Simple(flag)));
    Argument {
        name: text("name"),
        kind: text("type"),
        token: bytes("token"),
        is_optional: has("optional"),
        is_repeatable: has("multiple"),
        parts: arguments(docs),
    }
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(fields) = map else { return None };
    let is_named = |key: &Reply| matches!(key, Reply::Bulk(key) if key == name);
    fields.iter().find(|(key, _)| is_named(key)).map(|(_, value)| value)
}
