//! `hadoop fs` emulation, for emulated HDFS and local files.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Write, stdin, stdout};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_mapreduce::output::names::DESCRIPTOR_FILE;
use kontiki_terminal::calendar::format_time;
use kontiki_terminal::error_chain;

use super::AlreadyReported;
use super::paths::{Paths, ResolvedPath};
use super::report::print_stderr;

pub(super) const USAGE: &str = "\
-mkdir [-p] | -put [-f] | -get | -ls [-R] | -cat | -rm [-r] [-f] | -mv | -touchz | -du [-s] | -test -[edfz]";

/// A command's options and paths.
struct FsArgs<'a> {
    /// The option letters.
    options: String,
    paths: Vec<&'a str>,
}

impl FsArgs<'_> {
    fn has(&self, option: char) -> bool {
        self.options.contains(option)
    }
}

/// Runs a command. Like Hadoop, it continues with the next path after an error.
pub(super) fn run(words: &[&str]) -> Result<()> {
    let Some((command, rest)) = words.split_first() else { bail!("Usage: fs {USAGE}") };
    let count = rest.iter().take_while(|word| word.starts_with('-') && word.len() > 1).count();
    let (options, paths) = rest.split_at(count);
    let is_letter_option = |option: &&&str| **option != "-skipTrash";
    let options =
        options.iter().filter(is_letter_option).map(|option| option.trim_start_matches('-'));
    let mut args = FsArgs { options: options.collect(), paths: paths.to_vec() };
    let name = command.trim_start_matches('-');
    let (name, implied_options) = match name {
        "copyFromLocal" => ("put", ""),
        "copyToLocal" => ("get", ""),
        "text" => ("cat", ""),
        "lsr" => ("ls", "R"),
        "rmr" => ("rm", "r"),
        name => (name, ""),
    };
    args.options += implied_options;
    let resolver = Paths::from_env()?;
    let mut failed = false;
    let mut report_error = |result: Result<()>| {
        if let Err(error) = result {
            print_stderr(format_args!("{name}: {}", error_chain(&error)));
            failed = true;
        }
    };
    if args.paths.is_empty() {
        match name {
            "ls" | "du" => args.paths.push("."),
            _ => report_error(Err(anyhow::anyhow!("a path is missing"))),
        }
    }
    match name {
        "put" | "get" | "mv" => report_error(transfer(&resolver, name, &args)),
        "test" => {
            let is_true = test(&resolver, &args)?;
            return if is_true { Ok(()) } else { Err(AlreadyReported.into()) };
        }
        "mkdir" | "ls" | "cat" | "rm" | "touchz" | "du" => {
            for path in &args.paths {
                report_error(run_on_path(&resolver, name, &args, path));
            }
        }
        _ => bail!("-{name}: Unknown command\nhint: the supported commands are {USAGE}"),
    }
    if failed { Err(AlreadyReported.into()) } else { Ok(()) }
}

fn run_on_path(resolver: &Paths, name: &str, args: &FsArgs<'_>, path: &str) -> Result<()> {
    match name {
        "mkdir" => return mkdir(&resolver.resolve(path)?, args.has('p')),
        "touchz" => return touch(&resolver.resolve(path)?),
        _ => {}
    }
    let matched = match resolver.glob(path) {
        Err(_) if name == "rm" && args.has('f') => return Ok(()),
        matched => matched?,
    };
    for matched in matched {
        if name == "rm" && resolver.is_root(&matched.path) {
            bail!("`{}': cannot remove the root", matched.display);
        }
        match name {
            "ls" => list(&matched, args)?,
            "du" => disk_usage(&matched, args.has('s'))?,
            "cat" => cat(&matched)?,
            _ => remove(&matched, args.has('r') || args.has('R'))?,
        }
    }
    Ok(())
}

fn mkdir(dir: &ResolvedPath, with_parents: bool) -> Result<()> {
    let result = match with_parents {
        true => fs::create_dir_all(&dir.path),
        false => fs::create_dir(&dir.path),
    };
    result.map_err(|error| hadoop_error(&error, dir))
}

fn touch(file: &ResolvedPath) -> Result<()> {
    if fs::metadata(&file.path).is_ok_and(|metadata| metadata.len() > 0 || metadata.is_dir()) {
        bail!("`{}': Not a zero-length file", file.display);
    }
    File::create(&file.path).map(drop).map_err(|error| hadoop_error(&error, file))
}

/// Converts an I/O error to Hadoop's wording, which scripts match on.
fn hadoop_error(error: &io::Error, path: &ResolvedPath) -> anyhow::Error {
    let message = match error.kind() {
        io::ErrorKind::NotFound => "No such file or directory".to_owned(),
        io::ErrorKind::AlreadyExists => "File exists".to_owned(),
        io::ErrorKind::IsADirectory => "Is a directory".to_owned(),
        _ => error.to_string(),
    };
    anyhow::anyhow!("`{}': {message}", path.display)
}

/// Returns the display path of a directory entry.
fn child_display_path(dir: &ResolvedPath, name: &OsStr) -> String {
    let slash = if dir.display.ends_with('/') { "" } else { "/" };
    format!("{}{slash}{}", dir.display, name.display())
}

fn list_children(dir: &ResolvedPath) -> Result<Vec<ResolvedPath>> {
    let listing = fs::read_dir(&dir.path).map_err(|error| hadoop_error(&error, dir))?;
    let listing = listing.map(|entry| {
        let entry = entry?;
        let name = entry.file_name();
        let shown = if dir.display == "." {
            name.display().to_string()
        } else {
            child_display_path(dir, &name)
        };
        Ok(ResolvedPath { path: entry.path(), display: shown })
    });
    let mut entries =
        listing.collect::<io::Result<Vec<_>>>().map_err(|error| hadoop_error(&error, dir))?;
    // Hadoop hides its own `.crc` files in the same way.
    entries.retain(|entry| !entry.path.ends_with(DESCRIPTOR_FILE));
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(entries)
}

fn list(entry: &ResolvedPath, args: &FsArgs<'_>) -> Result<()> {
    let metadata =
        fs::symlink_metadata(&entry.path).map_err(|error| hadoop_error(&error, entry))?;
    // Follow a symlink that was named explicitly, since it is known to stay within HDFS. Do not
    // follow those found while listing.
    let is_dir = entry.path.is_dir();
    if !is_dir || args.has('d') {
        return print_entry(entry, &metadata);
    }
    let entries = list_children(entry)?;
    if !args.has('R') && !entries.is_empty() {
        print_stdout(format_args!("Found {} items\n", entries.len()))?;
    }
    for child in entries {
        let metadata =
            fs::symlink_metadata(&child.path).map_err(|error| hadoop_error(&error, &child))?;
        print_entry(&child, &metadata)?;
        if args.has('R') && metadata.is_dir() {
            list(&child, args)?;
        }
    }
    Ok(())
}

fn print_entry(entry: &ResolvedPath, metadata: &Metadata) -> Result<()> {
    let kind = if metadata.is_dir() { 'd' } else { '-' };
    let permissions: String = (0..9)
        .map(
            |bit| if metadata.mode() >> (8 - bit) & 1 == 1 { b"rwx"[bit % 3] as char } else { '-' },
        )
        .collect();
    let (replicas, bytes) = if metadata.is_dir() { ("-", 0) } else { ("1", metadata.len()) };
    let modified = format_time(metadata.mtime().saturating_mul(1000), "%F %R");
    let (owner, group) =
        (lookup_name("/etc/passwd", metadata.uid()), lookup_name("/etc/group", metadata.gid()));
    print_stdout(format_args!(
        "{kind}{permissions}   {replicas} {owner} {group} {bytes:>10} {modified} {}\n",
        entry.display
    ))
}

/// Returns the name of a user or group, falling back to its id.
fn lookup_name(database: &str, id: u32) -> String {
    let database = fs::read_to_string(database).unwrap_or_default();
    let id = id.to_string();
    let entry = database.lines().find(|line| line.split(':').nth(2) == Some(&id));
    entry.and_then(|line| line.split(':').next()).unwrap_or(&id).to_owned()
}

fn total_size(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    fs::read_dir(path)?.map(|entry| total_size(&entry?.path())).sum()
}

fn disk_usage(entry: &ResolvedPath, summarize: bool) -> Result<()> {
    let entries = match !summarize && entry.path.is_dir() {
        true => list_children(entry)?,
        false => vec![entry.clone()],
    };
    for entry in entries {
        let bytes = total_size(&entry.path).map_err(|error| hadoop_error(&error, &entry))?;
        // The second column includes all replicas, and there is only one.
        print_stdout(format_args!("{bytes}  {bytes}  {}\n", entry.display))?;
    }
    Ok(())
}

fn cat(entry: &ResolvedPath) -> Result<()> {
    if entry.path.is_dir() {
        bail!("`{}': Is a directory", entry.display);
    }
    let mut file = File::open(&entry.path).map_err(|error| hadoop_error(&error, entry))?;
    match io::copy(&mut file, &mut stdout().lock()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(hadoop_error(&error, entry)),
        _ => Ok(()),
    }
}

fn remove(entry: &ResolvedPath, recursive: bool) -> Result<()> {
    let metadata =
        fs::symlink_metadata(&entry.path).map_err(|error| hadoop_error(&error, entry))?;
    let removed = match (metadata.is_dir(), recursive) {
        (true, false) => bail!("`{}': Is a directory", entry.display),
        // This removes symlinks, not their targets.
        (true, true) => fs::remove_dir_all(&entry.path),
        (false, _) => fs::remove_file(&entry.path),
    };
    removed.map_err(|error| hadoop_error(&error, entry))?;
    print_stdout(format_args!("Deleted {}\n", entry.display))
}

fn test(resolver: &Paths, args: &FsArgs<'_>) -> Result<bool> {
    let path = args.paths.first().copied().unwrap_or_default();
    let Ok(matched) = resolver.glob(path) else { return Ok(false) };
    let metadata = matched.first().and_then(|matched| fs::metadata(&matched.path).ok());
    Ok(metadata.is_some_and(|metadata| match args.options.as_str() {
        "d" => metadata.is_dir(),
        "f" => metadata.is_file(),
        "z" => metadata.len() == 0,
        "s" => metadata.len() > 0,
        _ => true,
    }))
}

/// Implements `put`, `get` and `mv`. The last path is the destination. If it is a directory, the
/// sources are placed inside it.
fn transfer(resolver: &Paths, name: &str, args: &FsArgs<'_>) -> Result<()> {
    let (to, from) = match args.paths.split_last() {
        Some((to, from)) if !from.is_empty() => (*to, from),
        Some((source, _)) if name == "put" => (".", std::slice::from_ref(source)),
        _ => bail!("a path is missing"),
    };
    let local = |path: &str| ResolvedPath {
        path: path.strip_prefix("file://").unwrap_or(path).into(),
        display: path.to_owned(),
    };
    let to = if name == "get" { local(to) } else { resolver.resolve(to)? };
    let mut sources = Vec::new();
    for from in from {
        match name {
            "put" => sources.push(local(from)),
            _ => sources.extend(resolver.glob(from)?),
        }
    }
    let is_into_dir = to.path.is_dir();
    if sources.len() > 1 && !is_into_dir {
        bail!("`{}': No such file or directory", to.display);
    }
    for from in sources {
        let target = match from.path.file_name().filter(|_| is_into_dir) {
            Some(name) => {
                ResolvedPath { path: to.path.join(name), display: child_display_path(&to, name) }
            }
            None => to.clone(),
        };
        if fs::symlink_metadata(&target.path).is_ok() && !args.has('f') {
            bail!("`{}': File exists", target.display);
        }
        match name {
            "mv" => {
                fs::rename(&from.path, &target.path).map_err(|error| hadoop_error(&error, &from))?
            }
            _ => copy(&from, &target)?,
        }
    }
    Ok(())
}

/// Copies a file or a directory. Each file appears atomically, by a rename.
fn copy(from: &ResolvedPath, to: &ResolvedPath) -> Result<()> {
    if from.path.is_dir() {
        fs::create_dir_all(&to.path).map_err(|error| hadoop_error(&error, to))?;
        for child in list_children(from)? {
            let name = child.path.file_name().context("a name")?;
            copy(
                &child,
                &ResolvedPath { path: to.path.join(name), display: child_display_path(to, name) },
            )?;
        }
        return Ok(());
    }
    let name = to.path.file_name().unwrap_or_default().display();
    let temporary = to.path.with_file_name(format!(".{name}._COPYING_"));
    let copied = match from.display.as_str() {
        "-" => {
            File::create(&temporary).and_then(|mut file| io::copy(&mut stdin().lock(), &mut file))
        }
        _ => {
            let mut source = File::open(&from.path).map_err(|error| hadoop_error(&error, from))?;
            File::create(&temporary).and_then(|mut file| io::copy(&mut source, &mut file))
        }
    };
    copied.and_then(|_| fs::rename(&temporary, &to.path)).map_err(|error| {
        let _ = fs::remove_file(&temporary);
        hadoop_error(&error, to)
    })
}

/// Writes to stdout, ignoring a broken pipe.
fn print_stdout(text: std::fmt::Arguments<'_>) -> Result<()> {
    match stdout().write_fmt(text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}
