//! Calls of every data command, generated from `COMMAND DOCS`.

use kontiki_commands::table;
use kontiki_values::{Reply, Value, rdb};

use crate::fixture::element;

const TYPES: [&str; 8] =
    ["string", "hyperloglog", "list", "set", "hash", "sorted-set", "geo", "stream"];

/// The values that a call works on, and how much of them it asks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    Small,
    Large,
    AllOfLarge,
}

/// Returns the name and a call of each command, once for each type that it accepts.
pub fn calls(shape: Shape) -> Vec<(&'static str, String)> {
    let entries = table::all().flat_map(|entry| match entry.subcommands {
        [] => std::slice::from_ref(entry),
        subcommands => subcommands,
    });
    let mut calls = Vec::new();
    for entry in entries.filter(|entry| !entry.is_local() && !entry.name.ends_with("|help")) {
        let docs = table::command(&["docs".into(), entry.name.into()]);
        let docs = field(&docs, entry.name).unwrap();
        let group = text(docs, "group").unwrap();
        let kinds = match group {
            // Scripts consist of other commands, and users and functions are single keys.
            "scripting" | "pubsub" | "connection" | "transactions" | "cluster" => continue,
            _ if entry.name.starts_with("acl") => continue,
            _ if entry.name.starts_with("sort") => &["list", "set", "sorted-set"][..],
            "generic" | "server" => &TYPES,
            "bitmap" => &["string"],
            _ => &[group],
        };
        for kind in kinds {
            let mut words = vec![entry.name.replace('|', " ")];
            let call = Call { command: entry.name, kind, shape };
            list(docs, "arguments").iter().for_each(|argument| call.add(argument, &mut words));
            calls.push((entry.name, words.join(" ")));
        }
    }
    calls.dedup();
    calls
}

struct Call<'a> {
    command: &'a str,
    kind: &'a str,
    shape: Shape,
}

impl Call<'_> {
    fn add(&self, argument: &Reply, words: &mut Vec<String>) {
        let (name, token) = (text(argument, "name").unwrap(), text(argument, "token"));
        let is_optional = list(argument, "flags").contains(&Reply::Simple("optional"));
        let is_wanted = ["count", "member", "options", "filters", "full"].contains(&name)
            && token != Some("LIMIT")
            || token == Some("ALPHA");
        if is_optional && !is_wanted {
            return;
        }
        words.extend(token.map(str::to_owned));
        let parts = list(argument, "arguments");
        match text(argument, "type").unwrap() {
            "pure-token" => {}
            "oneof" => self.add(&parts[0], words),
            "block" => parts.iter().for_each(|part| self.add(part, words)),
            _ => words.push(self.value(name)),
        }
    }

    fn value(&self, name: &str) -> String {
        let (command, kind) = (self.command, self.kind);
        let scale = if self.shape == Shape::Small { "small" } else { "large" };
        let few_or_all = |few, all| if self.shape == Shape::AllOfLarge { all } else { few };
        let value = match (command, name) {
            ("restore", "key") | (_, "destination" | "destkey" | "newkey") => "{1}new",
            (_, "key" | "key1" | "key2" | "source") => return format!("{{1}}{scale}:{kind}"),
            (_, "member" | "member1" | "member2" | "field" | "element" | "pivot") => {
                return element(3);
            }
            (_, "min") if command.contains("lex") => "-",
            (_, "max") if command.contains("lex") => few_or_all("(e000005", "+"),
            ("ltrim", "start") => few_or_all("1", "-5"),
            ("ltrim", "stop") => "-1",
            (_, "threshold") => few_or_all("1000000", "5"),
            ("xreadgroup", "id") => ">",
            ("xgroup|create", "groupname") => "other",
            (_, "group" | "groupname") => "group",
            (_, "consumer" | "consumername") => "consumer",
            (_, "count" | "stop" | "end" | "max" | "radius") => few_or_all("5", "1000000"),
            (_, "cursor" | "ttl" | "min-idle-time") => "0",
            (
                _,
                "seconds"
                | "milliseconds"
                | "unix-time-seconds"
                | "unix-time-milliseconds"
                | "last-id",
            ) => "5000000",
            (_, "index1") => "2",
            (_, "index2" | "db") => "3",
            (_, "pattern") => "*",
            (_, "operation") => "AND",
            (_, "subcommand") => "ENCODING",
            (_, "serialized-value") => {
                return rdb::dump(&Value::String("v".into()))
                    .unwrap()
                    .into_iter()
                    .map(char::from)
                    .collect();
            }
            _ => "1",
        };
        value.to_owned()
    }
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(pairs) = map else { panic!("{map:?}") };
    pairs
        .iter()
        .find(|(key, _)| matches!(key, Reply::Bulk(key) if key == name))
        .map(|(_, value)| value)
}

fn text<'a>(map: &'a Reply, name: &str) -> Option<&'a str> {
    let Reply::Bulk(bytes) = field(map, name)? else { return None };
    std::str::from_utf8(bytes).ok()
}

fn list<'a>(map: &'a Reply, name: &str) -> &'a [Reply] {
    match field(map, name) {
        Some(Reply::Array(items) | Reply::Set(items)) => items,
        _ => &[],
    }
}
