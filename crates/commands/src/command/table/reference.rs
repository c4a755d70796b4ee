//! The generator of the command reference, docs/reference/commands.md.

use std::fmt::Write;

use super::{Entry, Group, all, syntax};

const PREAMBLE: &str = "\
# Commands

Kontiki implements the Redis commands below. Their arguments, replies and error messages match Redis 7.0, except as
noted in the last column. See [Redis compatibility](../guide/redis.md#commands-on-several-keys) for multi-key
commands in a sharded cluster.

This page is generated from the command table. To update it, run
`KONTIKI_REWRITE=1 cargo test -p kontiki-kv --test it page`.
";

/// Renders all commands as Markdown, by group.
pub fn page() -> String {
    let mut page = PREAMBLE.to_owned();
    for group in Group::ALL {
        // List the subcommands of a container in place of the container itself.
        let mut entries: Vec<&Entry> = all()
            .flat_map(|entry| std::iter::once(entry).chain(entry.subcommands))
            .filter(|entry| entry.group == group && entry.subcommands.is_empty())
            .collect();
        if entries.is_empty() {
            continue;
        }
        entries.sort_by_key(|entry| entry.name);
        let _ = write!(
            page,
            "\n## {}\n\n| command | description | differences from Redis |\n|---|---|---|\n",
            group.title()
        );
        for entry in entries {
            let name = entry.name.replace('|', " ").to_ascii_uppercase();
            let request = format!("{name} {}", syntax::readable(entry.syntax));
            let request = request.trim_end().replace('|', "\\|");
            let _ = writeln!(page, "| `{request}` | {} | {} |", entry.summary, entry.differs);
        }
    }
    page
}
