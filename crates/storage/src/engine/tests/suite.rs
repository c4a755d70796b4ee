//! The conformance suite for all engines.

use super::*;
use kontiki_types::SplitMix64;

/// An engine under test that can be restarted.
trait Subject {
    type Engine: Engine;
    fn engine(&mut self) -> &mut Self::Engine;
    /// Restarts the engine, losing all unpersisted commits.
    fn restart(&mut self);
}

struct OnDisk {
    dir: tempfile::TempDir,
    config: LsmConfig,
    engine: Option<LsmEngine>,
}

impl OnDisk {
    fn new(overlay_bytes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = LsmConfig { overlay_bytes, cache_bytes: 4000, block_cache_bytes: 1 << 20 };
        let engine = LsmEngine::open(&dir.path().join("state"), config).unwrap();
        Self { dir, config, engine: Some(engine) }
    }
}

impl Subject for OnDisk {
    type Engine = LsmEngine;
    fn engine(&mut self) -> &mut LsmEngine {
        self.engine.as_mut().unwrap()
    }
    fn restart(&mut self) {
        self.engine = None;
        let path = self.dir.path().join("state");
        self.engine = Some(LsmEngine::open(&path, self.config).unwrap());
    }
}

struct InMemory(MemoryEngine);

impl Subject for InMemory {
    type Engine = MemoryEngine;
    fn engine(&mut self) -> &mut MemoryEngine {
        &mut self.0
    }
    fn restart(&mut self) {
        self.0 = self.0.crash(|_, _| 0);
    }
}

macro_rules! for_every_engine {
    ($($name:ident),* $(,)?) => {
        mod on_disk {
            $(#[test] fn $name() { super::$name(super::OnDisk::new(1 << 20)); })*
        }
        mod on_disk_small_overlay {
            $(#[test] fn $name() { super::$name(super::OnDisk::new(600)); })*
        }
        mod memory {
            $(#[test] fn $name() { super::$name(super::InMemory(super::MemoryEngine::new())); })*
        }
    };
}

for_every_engine!(
    commits_are_visible_immediately,
    view_is_isolated_from_later_commits,
    persisted_commits_survive_restart,
    empty_commit_persists_position,
    groups_are_isolated,
    install_replaces_state_atomically,
    interrupted_install_keeps_old_state,
    random_operations_match_model,
);

fn commits_are_visible_immediately(mut subject: impl Subject) {
    let mut store = subject.engine().open_group(GROUP_1).unwrap();
    assert_eq!(store.applied(), LogId::ZERO);
    commit(&mut store, 1, &[put("a", "1"), put("b", "2"), put("", "empty key")]);
    commit(&mut store, 2, &[put("a", "3"), delete("b"), put("c", "")]);
    assert_eq!(store.applied(), log_id(2));
    assert_eq!(unwrap_value(store.get(b"a")), Some(bytes("3")));
    assert_eq!(unwrap_value(store.get(b"b")), None);
    assert_eq!(unwrap_value(store.get(b"")), Some(bytes("empty key")));
    let all = [("", "empty key"), ("a", "3"), ("c", "")].map(|(k, v)| (bytes(k), bytes(v)));
    assert_eq!(unwrap_pairs(store.range(b"", b"z", 10)), all);
    assert_eq!(unwrap_pairs(store.range(b"a", b"c", 10)), all[1..2]);
    assert_eq!(unwrap_pairs(store.range(b"", b"z", 2)), all[..2]);
    assert_eq!(unwrap_pairs(store.range(b"z", b"a", 2)), []);
}

fn view_is_isolated_from_later_commits(mut subject: impl Subject) {
    let mut store = subject.engine().open_group(GROUP_1).unwrap();
    let persister = store.persister();
    let mut views = Vec::new();
    let mut model = Rows::new();
    for index in 1..=30 {
        let (key, deleted) = (format!("k{}", index % 7), format!("k{}", (index + 3) % 7));
        let value = format!("value {index}");
        commit(&mut store, index, &[put(&key, &value), delete(&deleted)]);
        model.insert(bytes(&key), bytes(&value));
        model.remove(&bytes(&deleted));
        views.push((store.view().unwrap(), model.clone()));
        if index % 5 == 0 {
            persister.persist().unwrap();
        }
    }
    for (view, model) in views {
        assert_eq!(view_rows(&view), model);
        for key in (0..7).map(|key| format!("k{key}")) {
            assert_eq!(unwrap_value(view.get(key.as_bytes())).as_ref(), model.get(key.as_bytes()));
        }
    }
}

fn persisted_commits_survive_restart(mut subject: impl Subject) {
    let mut store = subject.engine().open_group(GROUP_1).unwrap();
    commit(&mut store, 1, &[put("a", "1"), put("b", "1")]);
    commit(&mut store, 2, &[put("a", "2"), delete("b")]);
    let persister = store.persister();
    assert_eq!(persister.persist().unwrap(), log_id(2));
    assert_eq!(persister.persisted(), log_id(2));
    commit(&mut store, 3, &[put("a", "3")]);
    assert_eq!(persister.persisted(), log_id(2));
    drop((store, persister));
    subject.restart();
    assert_eq!(subject.engine().groups(), [GROUP_1]);
    let mut store = subject.engine().open_group(GROUP_1).unwrap();
    assert_eq!(store.applied(), log_id(2));
    assert_eq!(rows(&store), Rows::from([(bytes("a"), bytes("2"))]));
    // Overwrite a persisted row and restart again.
    commit(&mut store, 3, &[put("a", "4")]);
    store.persister().persist().unwrap();
    drop(store);
    subject.restart();
    let store = subject.engine().open_group(GROUP_1).unwrap();
    assert_eq!(unwrap_value(store.get(b"a")), Some(bytes("4")));
    assert_eq!(store.applied(), log_id(3));
}

fn empty_commit_persists_position(mut subject: impl Subject) {
    let mut store = subject.engine().open_group(GROUP_1).unwrap();
    commit(&mut store, 7, &[]);
    assert_eq!(store.persister().persist().unwrap(), log_id(7));
    drop(store);
    subject.restart();
    assert_eq!(subject.engine().open_group(GROUP_1).unwrap().applied(), log_id(7));
}

fn groups_are_isolated(mut subject: impl Subject) {
    let mut first = subject.engine().open_group(GROUP_1).unwrap();
    let mut second = subject.engine().open_group(GROUP_2).unwrap();
    commit(&mut first, 1, &[put("a", "of one")]);
    commit(&mut second, 5, &[put("a", "of two")]);
    assert_eq!(unwrap_value(first.get(b"a")), Some(bytes("of one")));
    first.persister().persist().unwrap();
    second.persister().persist().unwrap();
    drop((first, second));
    subject.engine().drop_group(GROUP_1).unwrap();
    assert_eq!(subject.engine().groups(), [GROUP_2]);
    subject.restart();
    assert_eq!(subject.engine().groups(), [GROUP_2]);
    assert!(rows(&subject.engine().open_group(GROUP_1).unwrap()).is_empty());
    let second = subject.engine().open_group(GROUP_2).unwrap();
    assert_eq!(
        (unwrap_value(second.get(b"a")), second.applied()),
        (Some(bytes("of two")), log_id(5))
    );
}

fn install_replaces_state_atomically(mut subject: impl Subject) {
    let mut old = subject.engine().open_group(GROUP_1).unwrap();
    commit(&mut old, 3, &[put("a", "old"), put("b", "old")]);
    old.persister().persist().unwrap();
    for round in [10, 20] {
        let mut new = subject.engine().begin_install(GROUP_1).unwrap();
        assert_eq!((new.applied(), rows(&new)), (LogId::ZERO, Rows::new()));
        commit(&mut new, round, &[put("a", &format!("{round}"))]);
        commit(&mut new, round, &[put("c", &format!("{round}"))]);
        assert_eq!(unwrap_value(old.get(b"a")), Some(bytes("old")), "the old state stays readable");
        subject.engine().finish_install(GROUP_1, &new).unwrap();
        assert_eq!(new.persister().persisted(), log_id(round));
        drop(new);
        subject.restart();
        let store = subject.engine().open_group(GROUP_1).unwrap();
        assert_eq!(store.applied(), log_id(round));
        let value = bytes(&round.to_string());
        assert_eq!(rows(&store), Rows::from([(bytes("a"), value.clone()), (bytes("c"), value)]));
    }
}

fn interrupted_install_keeps_old_state(mut subject: impl Subject) {
    let mut old = subject.engine().open_group(GROUP_1).unwrap();
    commit(&mut old, 3, &[put("a", "old")]);
    old.persister().persist().unwrap();
    let mut new = subject.engine().begin_install(GROUP_1).unwrap();
    commit(&mut new, 9, &[put("a", "new"), put("b", "new")]);
    // All rows are durable, but the installation is not finished.
    new.persister().persist().unwrap();
    drop((old, new));
    subject.restart();
    assert_eq!(subject.engine().groups(), [GROUP_1]);
    let store = subject.engine().open_group(GROUP_1).unwrap();
    assert_eq!(store.applied(), log_id(3));
    assert_eq!(rows(&store), Rows::from([(bytes("a"), bytes("old"))]));
}

fn random_operations_match_model(mut subject: impl Subject) {
    let mut random = SplitMix64::new(3);
    let (mut model, mut persisted) = (Rows::new(), (LogId::ZERO, Rows::new()));
    let mut store = subject.engine().open_group(GROUP_1).unwrap();
    for index in 1..600 {
        let mut changes: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
        for _ in 0..random.below(5) {
            let key = bytes(&format!("key {}", random.below(60)));
            let value = bytes(&"v".repeat(random.below(80) as usize));
            changes.insert(key, (random.below(3) > 0).then_some(value));
        }
        for (key, row) in &changes {
            match row {
                Some(row) => model.insert(key.clone(), row.clone()),
                None => model.remove(key),
            };
        }
        commit(&mut store, index, &changes.into_iter().collect::<Vec<_>>());
        // A commit that exceeds the limit triggers a flush.
        if store.persister().persisted() == log_id(index) {
            persisted = (log_id(index), model.clone());
        }
        let key = bytes(&format!("key {}", random.below(60)));
        assert_eq!(unwrap_value(store.get(&key)).as_ref(), model.get(&key));
        match random.below(40) {
            0 => assert_eq!(rows(&store), model),
            1 => {
                let limit = random.below(20) as usize;
                let end = bytes("key 5");
                let actual = unwrap_pairs(store.range(&key, &end, limit));
                let expected = model.range(key.clone()..end.clone().max(key.clone())).take(limit);
                assert_eq!(
                    actual,
                    expected.map(|(k, v)| (k.clone(), v.clone())).collect::<Vec<_>>()
                );
            }
            2 => assert_eq!(view_rows(&store.view().unwrap()), model),
            3 => {
                assert_eq!(store.persister().persist().unwrap(), log_id(index));
                persisted = (log_id(index), model.clone());
            }
            4 => {
                drop(store);
                subject.restart();
                store = subject.engine().open_group(GROUP_1).unwrap();
                assert_eq!(store.applied(), persisted.0);
                assert_eq!(rows(&store), persisted.1);
                model = persisted.1.clone();
            }
            _ => {}
        }
    }
}

#[test]
fn memory_crash_loses_suffix_of_commits() {
    for survivors in 0..=3 {
        let mut engine = MemoryEngine::new();
        let mut store = engine.open_group(GROUP_1).unwrap();
        commit(&mut store, 1, &[put("a", "1"), put("b", "1")]);
        store.persister().persist().unwrap();
        commit(&mut store, 2, &[put("a", "2"), delete("b")]);
        commit(&mut store, 3, &[put("a", "3"), put("c", "3")]);
        commit(&mut store, 4, &[delete("a"), put("b", "4")]);
        let mut after = engine.crash(|_, unsynced| {
            assert_eq!(unsynced, 3);
            survivors
        });
        let store = after.open_group(GROUP_1).unwrap();
        assert_eq!(store.applied(), log_id(1 + survivors as u64));
        let expected: &[(&str, &str)] = match survivors {
            0 => &[("a", "1"), ("b", "1")],
            1 => &[("a", "2")],
            2 => &[("a", "3"), ("c", "3")],
            _ => &[("b", "4"), ("c", "3")],
        };
        assert_eq!(rows(&store), expected.iter().map(|(k, v)| (bytes(k), bytes(v))).collect());
    }
}

#[test]
fn applied_position_must_lie_within_log() {
    assert!(fits(log_id(5), log_id(5), log_id(5)));
    assert!(fits(log_id(7), log_id(5), log_id(9)));
    assert!(!fits(log_id(4), log_id(5), log_id(9)), "the log is compacted past the state");
    assert!(!fits(log_id(10), log_id(5), log_id(9)), "the state is ahead of the log");
}
