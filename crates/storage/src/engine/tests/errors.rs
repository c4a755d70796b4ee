//! Error handling: temporarily unreadable files lose no data, unlike corrupt ones.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use kontiki_types::SplitMix64;
use kontiki_wal::disk::{Disk, RealDisk};

use super::disk::{fill, list_files, open};
use super::*;

/// A guard that makes all access to a file fail with `ELOOP`, even for root.
struct Unreadable {
    path: PathBuf,
    backup: PathBuf,
}

impl Unreadable {
    fn new(path: &Path) -> Self {
        let backup = path.ancestors().nth(4).unwrap().join("kept");
        fs::rename(path, &backup).unwrap();
        symlink(path, path).unwrap();
        Self { path: path.to_path_buf(), backup }
    }
}

impl Drop for Unreadable {
    fn drop(&mut self) {
        fs::rename(&self.backup, &self.path).unwrap();
    }
}

/// Creates a nested state directory, leaving room for siblings.
fn state_dir() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node").join("state");
    fs::create_dir_all(&path).unwrap();
    (dir, path)
}

fn list_names(path: &Path) -> Vec<String> {
    RealDisk.list(path).unwrap()
}

fn tree_path(path: &Path) -> PathBuf {
    let name = list_names(path).into_iter().find(|name| name.starts_with('g'));
    path.join(name.expect("a state"))
}

#[test]
fn unreadable_state_is_left_in_place() {
    let (_dir, path) = state_dir();
    let expected = fill(&path);
    drop(open(&path).unwrap());
    let (mut failures, before) = (0, list_names(&path));
    for file in list_files(&path).iter().filter(|file| !file.ends_with("lock")) {
        let guard = Unreadable::new(file);
        match open(&path).map(|engine| engine.damaged().clone()) {
            Err(error) => {
                failures += 1;
                let text = error.to_string();
                assert!(!error.is_damage() && text.contains("(os error 40)"), "{text}");
                assert!(text.contains(file.to_str().unwrap()), "{text}");
            }
            Ok(damaged) => assert!(damaged.is_empty(), "{damaged:?}"),
        }
        assert_eq!(list_names(&path), before);
        drop(guard);
        let store = open(&path).unwrap().open_group(GROUP_1).unwrap();
        assert_eq!((rows(&store), store.applied()), (expected.clone(), log_id(40)));
    }
    assert!(failures >= 6, "{failures}");
}

#[test]
fn io_error_is_not_corruption() {
    let (_dir, path) = state_dir();
    let expected = fill(&path);
    let mut engine = open(&path).unwrap();
    let store = engine.open_group(GROUP_1).unwrap();
    let tables: Vec<_> = engine.table_files().into_iter().map(|(_, table)| table.path).collect();
    let unreadable: Vec<_> =
        tables.iter().map(|table| Unreadable::with_sibling_backup(table)).collect();
    let errors = [
        store.get(b"key 001").unwrap_err(),
        store.range(b"", &[0xff], 10).unwrap_err(),
        store.view().unwrap().range(b"", &[0xff], 10).unwrap_err(),
    ];
    for error in errors {
        assert!(!error.is_damage() && error.to_string().contains("(os error 40)"), "{error}");
    }
    drop(unreadable);
    assert_eq!(rows(&store), expected);
}

impl Unreadable {
    /// Like `new`, but usable for several files at once.
    fn with_sibling_backup(path: &Path) -> Self {
        let backup = path.with_extension("kept");
        fs::rename(path, &backup).unwrap();
        symlink(path, path).unwrap();
        Self { path: path.to_path_buf(), backup }
    }
}

#[test]
fn failed_compaction_leaves_no_orphans() {
    let (_dir, path) = state_dir();
    let mut engine = open(&path).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let mut random = SplitMix64::new(1);
    for index in 1..=10 {
        let mut text = || (0..40).map(|_| format!("{:016x}", random.number())).collect::<String>();
        let rows: Vec<_> = (0..40).map(|row| put(&format!("key {row:02}"), &text())).collect();
        commit(&mut store, index, &rows);
        store.persister().persist().unwrap();
    }
    let expected = rows(&store);
    let table = engine.table_files()[3].1.path.clone();
    let tables = table.parent().unwrap();
    let before = list_files(tables);
    // Corrupt a late block, so that the compaction writes output before it fails.
    let bytes = fs::read(&table).unwrap();
    let mut damaged = bytes.clone();
    damaged[bytes.len() * 2 / 3] ^= 1;
    fs::write(&table, damaged).unwrap();
    let error = store.persister().compact(Effort::Space).unwrap_err();
    assert!(error.is_damage(), "{error}");
    assert_eq!(list_files(tables), before);
    // The manifests of the earlier flushes do not wait for a step that succeeds.
    assert_eq!(list_files(&path).len(), before.len() + ["lock", "current", "manifest"].len());
    fs::write(&table, bytes).unwrap();
    assert_eq!(store.persister().compact(Effort::Space).unwrap(), Compacted::Merged);
    assert_eq!(rows(&store), expected);
}

// Simulates a failed directory sync after the rename that switches to a new manifest.
#[test]
fn failed_flush_resets_manifest_pointer() {
    let (_dir, path) = state_dir();
    let expected = fill(&path);
    let mut engine = open(&path).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let tree = tree_path(&path);
    let before = fs::read(tree.join("current")).unwrap();
    let mut pointer = before.clone();
    pointer[0] += 1;
    fs::write(tree.join("current"), pointer).unwrap();
    let next = engine.table_files().len() as u64;
    let blocked: Vec<_> =
        (next..next + 20).map(|id| tree.join("tables").join(id.to_string())).collect();
    let blocked: Vec<_> = blocked.iter().filter(|path| fs::create_dir(path).is_ok()).collect();
    commit(&mut store, 41, &[put("more", "value")]);
    let error = store.persister().persist().unwrap_err();
    assert!(!error.is_damage() && !error.is_full(), "{error}");
    assert_eq!(fs::read(tree.join("current")).unwrap(), before);
    blocked.iter().for_each(|path| fs::remove_dir(path).unwrap());
    store.persister().persist().unwrap();
    drop((store, engine));
    let store = open(&path).unwrap().open_group(GROUP_1).unwrap();
    assert_eq!((rows(&store).len(), store.applied()), (expected.len() + 1, log_id(41)));
}

#[test]
fn quarantined_state_is_restored_if_valid() {
    let (_dir, path) = state_dir();
    let expected = fill(&path);
    let tree = tree_path(&path);
    let quarantined = path.join("g1.1.damaged");
    fs::rename(&tree, &quarantined).unwrap();

    // The state does not match the log.
    let mut engine = open(&path).unwrap();
    assert!(matches!(engine.take_back(GROUP_1, |_| false), Ok(RestoreOutcome::No)));
    assert!(quarantined.exists());
    drop(engine);

    // The state is still unreadable.
    let file = quarantined.join("current");
    let unreadable = Unreadable::new(&file);
    let mut engine = open(&path).unwrap();
    assert!(matches!(engine.take_back(GROUP_1, |_| true), Ok(RestoreOutcome::Unreadable(_))));
    drop((engine, unreadable));

    // The state is corrupt.
    let (table, bytes) =
        (quarantined.join("tables/0"), fs::read(quarantined.join("tables/0")).unwrap());
    fs::write(&table, &bytes[1..]).unwrap();
    let mut engine = open(&path).unwrap();
    assert!(matches!(engine.take_back(GROUP_1, |_| true), Ok(RestoreOutcome::No)));
    drop(engine);
    fs::write(&table, bytes).unwrap();

    // Restore through a directory of links, as recovery from quorum loss does.
    let (links, before) = (path.with_file_name("links"), list_files(&path));
    link_states(&path, &links).unwrap();
    let mut engine = open(&links).unwrap();
    assert!(matches!(engine.take_back(GROUP_1, |_| true), Ok(RestoreOutcome::Yes(_))));
    assert_eq!(rows(&engine.open_group(GROUP_1).unwrap()), expected);
    drop(engine);
    assert_eq!(list_files(&path), before);

    let mut engine = open(&path).unwrap();
    assert!(matches!(
        engine.take_back(GROUP_1, |applied| applied == log_id(40)),
        Ok(RestoreOutcome::Yes(_))
    ));
    let store = engine.open_group(GROUP_1).unwrap();
    assert_eq!((rows(&store), store.applied()), (expected.clone(), log_id(40)));
    drop((store, engine));
    let mut engine = open(&path).unwrap();
    assert_eq!(rows(&engine.open_group(GROUP_1).unwrap()), expected);
    assert!(!quarantined.exists());
    assert_eq!(engine.proof_of_damage(GROUP_1).unwrap(), None);
}

// A new replica must not inherit its predecessor's state.
#[test]
fn drop_group_removes_quarantined_state() {
    let (_dir, path) = state_dir();
    fill(&path);
    let mut engine = open(&path).unwrap();
    assert!(engine.put_aside(GROUP_1).unwrap().is_some_and(|aside| aside.exists()));
    drop(engine);
    let mut engine = open(&path).unwrap();
    assert!(engine.groups().is_empty());
    engine.drop_group(GROUP_1).unwrap();
    assert_eq!(list_names(&path), ["lock"]);
}

// Startup writes nothing for such a state, so it works on a full disk.
#[test]
fn startup_removes_partial_state() {
    let (_dir, path) = state_dir();
    fs::create_dir_all(path.join("g1.1/tables")).unwrap();
    fs::write(path.join("g1.1/v0"), "part").unwrap();
    let expected = {
        let mut engine = open(&path).unwrap();
        assert!(engine.groups().is_empty() && engine.damaged().is_empty());
        assert_eq!(list_names(&path), ["lock"]);
        let mut store = engine.open_group(GROUP_1).unwrap();
        commit(&mut store, 1, &[put("a", "1")]);
        store.persister().persist().unwrap();
        rows(&store)
    };
    let tree = tree_path(&path);
    fs::write(tree.join(".tmpAbCdEf"), "part").unwrap();
    let mut engine = open(&path).unwrap();
    assert_eq!(rows(&engine.open_group(GROUP_1).unwrap()), expected);
    assert!(!tree.join(".tmpAbCdEf").exists());
}

// The tree has a manifest, but its first table is incomplete. It used to be quarantined.
#[test]
fn startup_removes_interrupted_first_flush() {
    use crate::engine::sst::tables::{Tree, Trees};
    let (_dir, path) = state_dir();
    drop(open(&path).unwrap());
    let trees = std::sync::Arc::new(Trees::new(1 << 20, 16));
    Tree::new(&trees, path.join("g1.1"), 1).ensure_created().unwrap();
    fs::write(path.join("g1.1/tables/0"), "part").unwrap();
    let mut engine = open(&path).unwrap();
    assert_eq!(engine.open_group(GROUP_1).unwrap().applied(), LogId::ZERO);
    assert_eq!(engine.put_aside(GROUP_1).unwrap(), None);
    assert!(engine.damaged().is_empty() && !path.join("g1.1").exists());
}

// A new replica has no older tree to fall back to. The partial snapshot used to become its state.
#[test]
fn startup_removes_interrupted_first_installation() {
    let (_dir, path) = state_dir();
    let mut engine = open(&path).unwrap();
    let mut staging = engine.begin_install(GROUP_1).unwrap();
    commit(&mut staging, 7, &[put("a", "1")]);
    staging.persister().persist().unwrap();
    drop((staging, engine));
    let mut engine = open(&path).unwrap();
    assert_eq!(rows(&engine.open_group(GROUP_1).unwrap()), Rows::new());
}
