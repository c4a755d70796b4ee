//! Power loss tests with the on-disk engine.
//!
//! After the engine is closed, its files are altered to simulate a power loss during its last
//! flush. The log's simulated disk loses its unsynced writes too.
//!
//! A flush writes and syncs the tables, then a manifest, and then atomically replaces the pointer
//! to the current manifest. The writes before the power loss are complete, and the next one may be
//! torn.

use std::fs;

use kontiki_storage::engine::{LsmConfig, LsmEngine};
use kontiki_testkit::form::scaled;
use kontiki_types::SplitMix64;
use tempfile::TempDir;

use super::*;

/// The number of boots per seed, each ended by a power loss.
const BOOTS: u64 = 11;
const PAGE: usize = 512;

type Files = BTreeMap<String, Vec<u8>>;

fn open_engine(dir: &TempDir) -> LsmEngine {
    let config =
        LsmConfig { overlay_bytes: 1 << 20, cache_bytes: 1 << 12, block_cache_bytes: 1 << 20 };
    let engine = LsmEngine::open(dir.path(), config).unwrap();
    assert!(engine.damaged().is_empty(), "synced data is corrupt: {:?}", engine.damaged());
    engine
}

fn collect_files(dir: &Path, prefix: &str, files: &mut Files) {
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let name = format!("{prefix}{}", entry.file_name().to_str().unwrap());
        if entry.path().is_dir() {
            collect_files(&entry.path(), &format!("{name}/"), files);
        } else {
            files.insert(name, fs::read(entry.path()).unwrap());
        }
    }
}

fn all_files(dir: &TempDir) -> Files {
    let mut files = Files::new();
    collect_files(dir.path(), "", &mut files);
    files
}

/// Returns a randomly torn version of an unsynced file.
fn tear(bytes: &[u8], rng: &mut SplitMix64) -> Option<Vec<u8>> {
    let mut torn = bytes.to_vec();
    match rng.below(4) {
        0 => return None,
        1 => torn.truncate(rng.below(bytes.len() as u64) as usize),
        2 => torn.chunks_mut(PAGE).filter(|_| rng.below(2) == 0).for_each(|page| page.fill(0)),
        _ => {}
    }
    Some(torn)
}

/// Rewrites the directory as if the power had failed during the flush from `old` to `new`.
fn simulate_power_loss(dir: &TempDir, old: &Files, new: &Files, rng: &mut SplitMix64) {
    let stage = rng.below(4);
    let mut surviving = old.clone();
    for (name, bytes) in new.iter().filter(|(name, bytes)| old.get(*name) != Some(bytes)) {
        let is_synced = match name.rsplit('/').next() {
            Some("current") => stage == 3,
            _ if name.contains("/tables/") => stage >= 1,
            _ => stage >= 2,
        };
        let is_atomic = name.ends_with("/current");
        let content = match is_synced {
            true => Some(bytes.clone()),
            false if is_atomic => {
                // The rename may have happened if all earlier writes completed.
                if stage == 2 && rng.below(2) == 0 { Some(bytes.clone()) } else { None }
            }
            false => tear(bytes, rng),
        };
        content.map(|content| surviving.insert(name.clone(), content));
    }
    fs::remove_dir_all(dir.path()).unwrap();
    for (name, bytes) in surviving {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

fn run_boots_on_disk(seed: u64) -> u64 {
    let rng = &mut SplitMix64::new(seed);
    let (mut disk, dir) = (SimDisk::new(), tempfile::tempdir().unwrap());
    let (mut acknowledged, mut proposed) = (Vec::new(), 0_u64);
    for boot in 1..=BOOTS {
        let mut engine = open_engine(&dir);
        let mut node = Node::start(&disk, &mut engine, boot);
        let commands = rows(&node.store);
        let lost: Vec<_> =
            acknowledged.iter().filter(|number| !commands.contains(number)).collect();
        assert!(lost.is_empty(), "seed {seed}, boot {boot}: {lost:?} are lost");
        disk.cut_power_after(40 + rng.below(200));
        node.run_workload(&mut proposed, &mut acknowledged);
        let old = all_files(&dir);
        // The power fails during this flush, so its completion is never reported.
        node.store.persister().persist().unwrap();
        drop((node, engine));
        let new = all_files(&dir);
        simulate_power_loss(&dir, &old, &new, rng);
        disk = disk.crash(Crash::Seed(seed * 1000 + boot));
    }
    BOOTS
}

// 550 power losses in a release build.
#[test]
fn lsm_engine_survives_power_loss() {
    let seeds = scaled(50, 6);
    let cuts: u64 = (0..seeds).map(run_boots_on_disk).sum();
    println!("{cuts} power cuts");
}
