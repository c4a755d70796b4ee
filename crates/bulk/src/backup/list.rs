//! `kontiki backups`: the backups in a directory or under an S3 prefix.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use kontiki_terminal::calendar::{format_age, format_utc};
use kontiki_terminal::progress::print_stderr;

use super::file::{BackupSummary, EXTENSION};
use super::location::{Location, PARTIAL};

/// Returns a table of the backups, newest first. Reads only both ends of each file.
pub fn list(directory: &Path) -> Result<String> {
    let directory = Location::parse(directory)?;
    let mut backups = Vec::new();
    for listed in directory.list().with_context(|| format!("cannot list {directory}"))? {
        let (file, name) = (directory.child(&listed.name), listed.name.to_string_lossy());
        let is_candidate = !name.ends_with(&format!(".{PARTIAL}"))
            && file.is_rereadable()
            && (name.ends_with(EXTENSION) || file.may_be_backup());
        if !is_candidate {
            continue;
        }
        match file.summary() {
            Ok(Some(summary)) => backups.push((summary, file.to_string())),
            _ if !name.ends_with(EXTENSION) => {}
            Ok(None) => print_stderr(format_args!("warning: {file} is corrupt")),
            Err(error) => print_stderr(format_args!("warning: cannot read {file}: {error}")),
        }
    }
    ensure!(!backups.is_empty(), "{directory} has no backups");
    backups.sort_by_key(|(summary, name)| {
        (std::cmp::Reverse(summary.header.taken_at_ms), name.clone())
    });
    let width = format_utc(0).len();
    let mut table =
        format!("{:width$}  {:11}  {:16}  {:>10}  file\n", "taken", "age", "cluster", "keys");
    for (BackupSummary { header, keys }, name) in backups {
        let (time, age) = (format_utc(header.taken_at_ms), format_age(header.taken_at_ms));
        let mark = if header.may_split { "  (not atomic)" } else { "" };
        table += &format!("{time}  {age:11}  {:016x}  {keys:10}  {name}{mark}\n", header.cluster);
    }
    Ok(table)
}
