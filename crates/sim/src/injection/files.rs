//! Transient read errors in the real state engine. The engine opens its files directly, bypassing
//! the simulated disk, so these runs use real files in the temporary directory.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_storage::engine::{Engine, GroupStore, LsmConfig, LsmEngine, Persist};
use kontiki_types::{GroupId, Index, LogId, Term};
use kontiki_values::Store;

use crate::invariants::{Checked, Violation};

const GROUP: GroupId = GroupId(1);
/// The number of persisted commits, each of which creates an SSTable.
const STEPS: u64 = 4;
const PROPERTY: &str = "Unreadable state is preserved";

/// Makes one state file inaccessible, restores it, and checks that no data was lost.
pub(super) fn one_is_refused(seed: u64) -> Checked {
    let dir = tempfile::tempdir().map_err(|error| violation(&error))?;
    run(dir.path(), seed)
}

fn violation(error: &dyn std::fmt::Display) -> Violation {
    Violation::new(PROPERTY, error.to_string())
}

fn open(dir: &Path) -> Result<LsmEngine, kontiki_storage::engine::EngineError> {
    LsmEngine::open(&dir.join("state"), LsmConfig::default())
}

fn run(dir: &Path, seed: u64) -> Checked {
    let failed = |error: &dyn std::fmt::Display| violation(error);
    let mut engine = open(dir).map_err(|error| failed(&error))?;
    let mut store = engine.open_group(GROUP).map_err(|error| failed(&error))?;
    for step in 1..=STEPS {
        let row = (Bytes::from(format!("key {step}")), Some(Bytes::from("value").into()));
        let applied = LogId::new(Term(1), Index(step));
        store.commit(&mut vec![row], applied).map_err(|error| failed(&error))?;
        store.persister().persist().map_err(|error| failed(&error))?;
    }
    drop((store, engine));

    let mut files = Vec::new();
    list(&dir.join("state"), &mut files).map_err(|error| failed(&error))?;
    files.sort();
    // Opening deletes the obsolete manifests, unread.
    let is_manifest =
        |path: &PathBuf| path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"v"));
    let current = files.iter().rfind(|path| is_manifest(path)).cloned();
    files.retain(|path| !is_manifest(path) || Some(path) == current.as_ref());
    let unreadable = &files[usize::try_from(seed).unwrap_or(0) % files.len()];
    let backup = dir.join("kept");
    // Replace the file with a symlink to itself, so that every access fails.
    let swap = fs::rename(unreadable, &backup).and_then(|()| symlink(unreadable, unreadable));
    swap.map_err(|error| failed(&error))?;
    // Opening may succeed or fail, but must leave the files in place.
    drop(open(dir));
    if !unreadable.is_symlink() {
        return Err(violation(&format!("{} was moved or removed", unreadable.display())));
    }
    fs::rename(&backup, unreadable).map_err(|error| failed(&error))?;

    let mut engine = open(dir).map_err(|error| failed(&error))?;
    let store = engine.open_group(GROUP).map_err(|error| failed(&error))?;
    let rows = store.range(b"", b"z", usize::MAX).map_err(|error| failed(&error))?.len();
    match rows as u64 {
        STEPS => Ok(()),
        rows => Err(violation(&format!("{rows} rows of {STEPS} are left"))),
    }
}

fn list(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            list(&path, files)?;
        } else if !path.ends_with("lock") {
            files.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_file_is_lost_without_a_bug() {
        (0..8).for_each(|seed| super::one_is_refused(seed).unwrap());
    }
}
