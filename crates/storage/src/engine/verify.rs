//! Offline verification of states.
//!
//! `lsm-tree` deletes unknown files when it opens a tree, so it is given a directory of symbolic
//! links and can only delete those.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_types::{GroupId, IndirectSort, LogId};

use super::corruption::{self, Problem};
use super::layout::{QUARANTINE_SUFFIX, parse_tree_name};
use super::sst::tables::{OPEN_FILES, Tree, Trees};

/// The verification result for one state directory.
#[derive(Clone, Debug)]
pub struct GroupState {
    /// The group.
    pub group: GroupId,
    /// The installation number.
    pub number: u64,
    /// The state's directory.
    pub path: PathBuf,
    /// The applied position. `None` if the installation is unfinished or the state is unreadable.
    pub applied: Option<LogId>,
    /// The number of table files.
    pub tables: u64,
    /// The total size of the table files.
    pub bytes: u64,
    /// The corruptions found, each with its file, offset if known, and a description.
    pub damage: Vec<(PathBuf, Option<u64>, String)>,
    /// The files that could not be read, with the errors. Their integrity is unknown.
    pub unread: Vec<(PathBuf, String)>,
}

/// Verifies all states in the directory `state`, without modifying it. The engine must not be open.
/// `scratch` is an existing empty directory, used for symbolic links.
///
/// # Errors
/// Fails if a directory cannot be read or the links cannot be created.
pub fn verify_states(state: &Path, scratch: &Path) -> io::Result<Vec<GroupState>> {
    let mut states = Vec::new();
    let mut entries: Vec<_> = fs::read_dir(state)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_indirect_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name();
        let Some((group, number)) = name.to_str().and_then(parse_tree_name) else { continue };
        let (path, links) = (entry.path(), scratch.join(&name));
        link_files(&path, &links)?;
        states.push(verify_state(group, number, path, &links)?);
        fs::remove_dir_all(&links)?;
    }
    Ok(states)
}

fn verify_state(
    group: GroupId,
    number: u64,
    path: PathBuf,
    links: &Path,
) -> io::Result<GroupState> {
    let (damage, unread) = (Vec::new(), Vec::new());
    let mut report =
        GroupState { group, number, path, applied: None, tables: 0, bytes: 0, damage, unread };
    let files = match corruption::list_tables(&report.path) {
        Ok(files) => files,
        Err(problem) => {
            report.add_problem(problem);
            return Ok(report);
        }
    };
    for file in files {
        report.tables += 1;
        report.bytes += fs::metadata(&file.path).map_or(0, |data| data.len());
        if let Err(problem) = corruption::verify_table(&file) {
            report.add_problem(problem);
        }
    }
    if !report.damage.is_empty() || !report.unread.is_empty() {
        return Ok(report);
    }
    let trees = Arc::new(Trees::new(0, OPEN_FILES));
    let applied = catch_unwind(AssertUnwindSafe(|| {
        let tree = Tree::new(&trees, links.to_path_buf(), number);
        // An empty tree has no manifest, and any other problem with it was reported above.
        let Ok(Some(manifest)) = corruption::load_manifest(links) else { return Ok(None) };
        tree.repair_and_open(manifest)?;
        tree.applied()
    }));
    match applied {
        Ok(Ok(applied)) => report.applied = applied,
        // All checksums matched, so this error does not indicate corruption.
        Ok(Err(error)) => report.unread.push((report.path.clone(), corruption::describe(&error))),
        Err(_) => report.unread.push((report.path.clone(), "lsm-tree panicked".to_owned())),
    }
    Ok(report)
}

impl GroupState {
    fn add_problem(&mut self, problem: Problem) {
        match problem {
            Problem::Damaged(file, offset, detail) => self.damage.push((file, offset, detail)),
            Problem::Unreadable(file, error) => self.unread.push((file, error.to_string())),
        }
    }
}

/// Mirrors the states in `state`, including quarantined ones, into `links` as symbolic links. An
/// engine opened on `links` modifies only that directory. `state` must not change while it is in
/// use.
///
/// # Errors
/// Fails if a directory cannot be read or the links cannot be created.
pub fn link_states(state: &Path, links: &Path) -> io::Result<()> {
    fs::create_dir_all(links)?;
    if !state.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(state)? {
        let entry = entry?;
        let name = entry.file_name();
        let state = name.to_str().map(|name| name.strip_suffix(QUARANTINE_SUFFIX).unwrap_or(name));
        if state.and_then(parse_tree_name).is_some() {
            link_files(&entry.path(), &links.join(name))?;
        }
    }
    Ok(())
}

/// Recursively mirrors `from` into `links`, with a symbolic link for each file.
fn link_files(from: &Path, links: &Path) -> io::Result<()> {
    fs::create_dir_all(links)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = links.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_files(&entry.path(), &target)?;
        } else {
            symlink(fs::canonicalize(entry.path())?, target)?;
        }
    }
    Ok(())
}
