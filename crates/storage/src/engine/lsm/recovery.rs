//! Startup recovery of states, and quarantine.
//!
//! A state is quarantined as `gG.N.damaged` only if a checksum mismatch or a structural error
//! [proves](crate::engine::corruption) that it is corrupt, or if it contradicts the log. It is kept
//! until its group has a state again. A quarantined state that verifies at a later startup is
//! restored, since the cause may have been transient.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, LogId};
use kontiki_wal::disk::{Disk, RealDisk};

use super::{LsmEngine, io_error};
use crate::engine::corruption::{self, Problem};
use crate::engine::layout::{QUARANTINE_SUFFIX, REMOVED_SUFFIX, parse_tree_name};
use crate::engine::sst::orphans::remove_temporary;
use crate::engine::sst::tables::{Tree, Trees};
use crate::engine::{EngineError, RestoreOutcome};

/// The number of attempts to open a state that verifies but fails to open.
const OPEN_ATTEMPTS: u32 = 3;

/// A quarantined state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The quarantine path.
    pub path: PathBuf,
    /// The reason for the quarantine.
    pub detail: String,
}

/// The trees found at startup.
pub(super) struct RecoveredTrees {
    pub(super) groups: BTreeMap<GroupId, Tree>,
    pub(super) damaged: BTreeMap<GroupId, Damage>,
    /// States quarantined by earlier startups.
    pub(super) quarantined: BTreeMap<GroupId, Vec<PathBuf>>,
    /// The highest tree number.
    pub(super) last_number: u64,
}

/// Picks each group's highest-numbered tree with an applied position. Removes the others, which an
/// interrupted installation or first flush left behind, and quarantines corrupt trees.
pub(super) fn choose_trees(path: &Path, trees: &Arc<Trees>) -> Result<RecoveredTrees, EngineError> {
    let mut candidates: BTreeMap<(GroupId, u64), PathBuf> = BTreeMap::new();
    let mut quarantined: BTreeMap<GroupId, Vec<PathBuf>> = BTreeMap::new();
    let mut last_number = 0;
    for name in RealDisk.list(path).map_err(io_error("list", path))? {
        let file = path.join(&name);
        let stem = name.strip_suffix(QUARANTINE_SUFFIX).unwrap_or(&name);
        if name.ends_with(REMOVED_SUFFIX) {
            // A previous engine instance in this process may still be removing it.
            RealDisk.remove_dir(&file).map_err(io_error("remove", &file))?;
        } else if let Some((group, number)) = parse_tree_name(stem) {
            last_number = last_number.max(number);
            if stem == name {
                candidates.insert((group, number), file);
            } else {
                quarantined.entry(group).or_default().push(file);
            }
        }
    }
    // A killed process may have created a state directory without syncing its parent.
    RealDisk.sync_dir(path).map_err(io_error("sync", path))?;
    let mut groups = BTreeMap::new();
    let mut damaged = BTreeMap::new();
    for ((group, number), path) in candidates {
        let (tree, complete) = match open_checked(trees, &path, group, number)? {
            OpenOutcome::Intact(tree, complete) => (tree, complete),
            OpenOutcome::Empty => {
                RealDisk.remove_dir(&path).map_err(io_error("remove", &path))?;
                continue;
            }
            OpenOutcome::Damaged(detail) => {
                let path = rename_to_quarantine(&path)?;
                damaged.insert(group, Damage { path, detail });
                continue;
            }
        };
        let dropped = if complete { groups.insert(group, tree) } else { Some(tree) };
        dropped.map_or(Ok(()), LsmEngine::remove_tree)?;
    }
    Ok(RecoveredTrees { groups, damaged, quarantined, last_number })
}

enum OpenOutcome {
    /// An opened tree, and whether it has an applied position.
    Intact(Tree, bool),
    /// A tree that was never written.
    Empty,
    /// A corrupt tree, with a description of the corruption.
    Damaged(String),
}

fn open_checked(
    trees: &Arc<Trees>,
    path: &Path,
    group: GroupId,
    number: u64,
) -> Result<OpenOutcome, EngineError> {
    remove_temporary(path).map_err(io_error("clean up", path))?;
    let mut attempts = 0;
    loop {
        attempts += 1;
        // `lsm-tree` asserts on file contents, so treat a panic as an error.
        let opened = catch_unwind(AssertUnwindSafe(|| {
            let manifest = match corruption::load_manifest(path) {
                Ok(Some(manifest)) => manifest,
                Ok(None) => return Ok(OpenOutcome::Empty),
                // `find_corruption` classifies these errors below.
                Err(Problem::Damaged(_, _, detail)) => return Err(detail),
                Err(Problem::Unreadable(_, error)) => return Err(error.to_string()),
            };
            let tree = Tree::new(trees, path.to_path_buf(), number);
            tree.repair_and_open(manifest).map_err(|error| corruption::describe(&error))?;
            let complete = tree.applied().map_err(|error| corruption::describe(&error))?.is_some();
            Ok(OpenOutcome::Intact(tree, complete))
        }));
        let detail = match opened.unwrap_or_else(|_| Err("lsm-tree panicked on open".to_owned())) {
            Ok(opened) => return Ok(opened),
            Err(detail) if injected(InjectedBug::AnyErrorIsDamage) => {
                return Ok(OpenOutcome::Damaged(detail));
            }
            Err(detail) => detail,
        };
        if let Some(corruption_detail) = corruption::find_corruption(path)? {
            return Ok(OpenOutcome::Damaged(corruption_detail));
        }
        // The state verified, so the error may have been transient. Retry.
        if attempts >= OPEN_ATTEMPTS {
            return Err(EngineError::Failed { action: "open", group, detail, full: false });
        }
    }
}

fn rename_to_quarantine(path: &Path) -> Result<PathBuf, EngineError> {
    let mut quarantined = path.to_path_buf().into_os_string();
    quarantined.push(QUARANTINE_SUFFIX);
    let quarantined = PathBuf::from(quarantined);
    rename(path, &quarantined)?;
    Ok(quarantined)
}

/// Renames a file or directory durably.
fn rename(from: &Path, to: &Path) -> Result<(), EngineError> {
    fs::rename(from, to).map_err(io_error("rename", from))?;
    match to.parent() {
        Some(parent) => RealDisk.sync_dir(parent).map_err(io_error("sync", parent)),
        None => Ok(()),
    }
}

impl LsmEngine {
    /// Returns the groups whose states this startup quarantined. They currently have no state.
    pub fn damaged(&self) -> &BTreeMap<GroupId, Damage> {
        &self.damaged
    }

    /// See [`Engine::proof_of_damage`](crate::engine::Engine::proof_of_damage).
    pub(super) fn verify_group(&self, group: GroupId) -> Result<Option<String>, EngineError> {
        self.groups.get(&group).map_or(Ok(None), |tree| corruption::find_corruption(&tree.path))
    }

    /// See [`Engine::put_aside`](crate::engine::Engine::put_aside).
    pub(super) fn quarantine(&mut self, group: GroupId) -> Result<Option<PathBuf>, EngineError> {
        let Some(tree) = self.groups.remove(&group) else { return Ok(None) };
        tree.mark_gone();
        if tree.tables().is_none() {
            return Ok(None);
        }
        let path = rename_to_quarantine(&tree.path)?;
        let detail = "the state was quarantined".to_owned();
        self.damaged.insert(group, Damage { path: path.clone(), detail });
        Ok(Some(path))
    }

    /// See [`Engine::take_back`](crate::engine::Engine::take_back).
    pub(super) fn restore_quarantined(
        &mut self,
        group: GroupId,
        fits: impl Fn(LogId) -> bool,
    ) -> Result<RestoreOutcome, EngineError> {
        let Some(candidates) = self.quarantined.get(&group).cloned() else {
            return Ok(RestoreOutcome::No);
        };
        let has_state = |tree: &Tree| !tree.applied().is_ok_and(|applied| applied.is_none());
        if self.groups.get(&group).is_some_and(has_state) {
            return Ok(RestoreOutcome::No);
        }
        for quarantined in candidates.into_iter().rev() {
            match corruption::find_corruption(&quarantined) {
                Ok(None) => {}
                Ok(Some(_)) => continue,
                Err(error) => return Ok(RestoreOutcome::Unreadable(error)),
            }
            let tree = self.create_tree(group);
            rename(&quarantined, &tree.path)?;
            match open_checked(&self.trees, &tree.path, group, tree.number)? {
                OpenOutcome::Intact(tree, _)
                    if tree.applied().is_ok_and(|id| id.is_some_and(&fits)) =>
                {
                    if let Some(empty) = self.groups.insert(group, tree) {
                        Self::remove_tree(empty)?;
                    }
                    return Ok(RestoreOutcome::Yes(quarantined));
                }
                _ => rename(&tree.path, &quarantined)?,
            }
        }
        Ok(RestoreOutcome::No)
    }

    /// See [`Engine::forget_aside`](crate::engine::Engine::forget_aside).
    pub(super) fn remove_quarantined(&mut self, group: GroupId) -> Result<(), EngineError> {
        if !self.quarantined.contains_key(&group) && !self.damaged.contains_key(&group) {
            return Ok(());
        }
        for name in RealDisk.list(self.path()).map_err(io_error("list", self.path()))? {
            let state = name.strip_suffix(QUARANTINE_SUFFIX).and_then(parse_tree_name);
            if state.is_some_and(|(other, _)| other == group) {
                let path = self.path().join(name);
                RealDisk.remove_dir(&path).map_err(io_error("remove", &path))?;
            }
        }
        self.quarantined.remove(&group);
        Ok(())
    }
}
