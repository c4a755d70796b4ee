//! Space reclamation on a full disk, over generated trees and deletions.

use std::fs;

use kontiki_types::SplitMix64;

use super::node::{BoundedDisk, Node, PATTERNS, Pattern, RESERVE_BYTES, Shape};
use super::*;

/// Deletes by `pattern` on a disk with only the reserve left, and checks what that frees.
fn check_reclaims(seed: u64, shape: Shape, pattern: Pattern) {
    let Some(disk) = BoundedDisk::new(40) else { return };
    let mut random = SplitMix64::new(seed);
    let groups = 1 + random.below(2) as usize;
    let value_bytes = [3000, 8000, 60_000][random.below(3) as usize];
    // A disk that is not yet full has as little room for a merge.
    let is_scarce = random.below(4) > 0;
    println!("seed {seed}: {shape:?}, {}, {groups} groups, {value_bytes}, {is_scarce}", pattern.0);
    let mut node = Node::new(&disk.state(), groups, seed);
    node.fill(shape, 24, 16, value_bytes);
    disk.leave_free(RESERVE_BYTES);
    node.engine.meter().set_space_scarce(is_scarce);
    let before = node.live_bytes();
    (0..groups).for_each(|group| node.delete(group, pattern, usize::MAX));
    let deleted = before - node.live_bytes();
    // Stop where the node would accept writes again: merges may then resume, and may not fit.
    let restart_at = random.below(3);
    for step in 0.. {
        if disk.free() >= RESERVE_BYTES + deleted * if is_scarce { 3 } else { 1 } / 4 {
            break;
        }
        assert!(node.step() && step < 1000, "{} free, {deleted} deleted", disk.free());
        if step == restart_at {
            node = node.restart();
        }
    }
    node.assert_matches_model();
    node.restart().assert_matches_model();
}

#[test]
#[ignore = "slow"]
fn deletions_free_a_full_disk() {
    let mut seeds = 0..;
    for shape in [Shape::Unmerged, Shape::Merged, Shape::Aged] {
        for (pattern, seed) in PATTERNS.into_iter().zip(&mut seeds) {
            check_reclaims(seed, shape, pattern);
        }
    }
}

// No compaction thread runs here, so the flushes must make their own room, in any group.
#[test]
#[ignore = "slow"]
fn tombstones_do_not_exhaust_the_reserve() {
    let Some(disk) = BoundedDisk::new(40) else { return };
    let mut node = Node::new(&disk.state(), 2, 1);
    node.fill(Shape::Merged, 32, 1000, 3000);
    disk.leave_free(3 * RESERVE_BYTES);
    node.engine.meter().set_space_scarce(true);
    // The tombstones are larger than the free space.
    (0..2).for_each(|group| node.delete(group, PATTERNS[5], 100));
    node.assert_matches_model();
}

#[test]
#[ignore = "slow"]
fn thinly_spread_deletions_are_reclaimed_before_their_tombstones_fill_the_disk() {
    let Some(disk) = BoundedDisk::new(96) else { return };
    let mut node = Node::new(&disk.state(), 1, 1);
    node.fill(Shape::Merged, 80, 1000, 8);
    disk.leave_free(7 * RESERVE_BYTES);
    node.engine.meter().set_space_scarce(true);
    node.delete(0, ("few", |at, _| at % 18 == 0), usize::MAX);
    let node = node.reclaim(u64::MAX);
    assert!(disk.free() > 7 * RESERVE_BYTES, "{} free", disk.free());
    node.assert_matches_model();
}

// The node releases its reserve on this error.
#[test]
#[ignore = "slow"]
fn purge_without_room_fails_as_full_and_leaves_no_file() {
    let Some(disk) = BoundedDisk::new(10) else { return };
    let mut node = Node::new(&disk.state(), 1, 1);
    node.fill(Shape::Merged, 16, 16, 3000);
    node.delete(0, PATTERNS[4], usize::MAX);
    node.engine.meter().set_space_scarce(true);
    // Each further page lets the step fail at a later write, until it succeeds.
    for free in (0..RESERVE_BYTES).step_by(4096) {
        disk.leave_free(free);
        let Err(error) = node.stores[0].persister().compact(Effort::Space) else { break };
        assert!(error.is_full(), "{error}");
        assert!(disk.free() + (16 << 10) >= free, "{} of {free} bytes are left", disk.free());
    }
    assert_eq!(node.engine.counts().reclaims, 1);
    node.assert_matches_model();
    disk.leave_free(RESERVE_BYTES);
    let node = node.reclaim(0);
    assert!(disk.free() > node.live_bytes() * 3 / 4, "{} free", disk.free());
    node.assert_matches_model();
}

// Above all, a purged tombstone must not uncover a row.
#[test]
fn purges_match_model() {
    for seed in 0..2 {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Node::new(dir.path(), 1, seed);
        node.fill(Shape::Aged, 8, 16, 8000);
        let keys: Vec<Bytes> = node.models[0].keys().cloned().collect();
        let (mut view, mut purges) = (None, 0);
        for _ in 0..24 {
            let (from, step) = (node.random.below(100) as usize, 1 + node.random.below(2) as usize);
            let is_deletion = node.random.below(2) == 0;
            let change = |key: &Bytes| (key.clone(), (!is_deletion).then(|| node.noise(8000)));
            let changes: Vec<_> = keys[from..from + 120].iter().step_by(step).map(change).collect();
            node.write(0, &changes);
            // A view makes a merge keep several versions of a key in one table.
            if let Some((view, expected)) = view.take_if(|_| node.random.below(2) == 0) {
                assert!(view_rows(&view) == expected, "seed {seed}: a view has changed");
            } else if view.is_none() && node.random.below(4) == 0 {
                view = Some((node.stores[0].view().unwrap(), node.models[0].clone()));
            }
            let is_scarce = node.random.below(4) > 0;
            node.engine.meter().set_space_scarce(is_scarce);
            let outcome = node.stores[0].persister().compact(Effort::Reads).unwrap();
            purges += usize::from(is_scarce && outcome == Compacted::Reclaimed);
            if view.is_none() && node.random.below(6) == 0 {
                node = node.restart();
            }
            node.assert_matches_model();
        }
        assert!(purges > 0, "seed {seed}");
        assert_eq!(node.engine.proof_of_damage(GROUP_1).unwrap(), None);
    }
}

#[test]
fn flushes_during_purges_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(dir.path(), 1, 1);
    node.engine.meter().set_space_scarce(true);
    let persister = node.stores[0].persister();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..20 {
                let value = node.noise(400_000);
                node.write(0, &[put(&format!("kept {round}"), "1"), (bytes("large"), Some(value))]);
            }
        });
        while !writer.is_finished() {
            persister.compact(Effort::Space).unwrap();
            std::thread::yield_now();
        }
    });
    drop(persister);
    let node = node.reclaim(u64::MAX);
    assert!(node.engine.disk_bytes() < 2 << 20);
    // Only the current manifest remains.
    let tree = fs::read_dir(dir.path().join("g1.1")).unwrap();
    assert_eq!(tree.count(), ["current", "tables", "manifest"].len());
    node.restart().assert_matches_model();
}
