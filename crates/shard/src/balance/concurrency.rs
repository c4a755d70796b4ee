//! Concurrency limit for migrations.

use std::collections::BTreeSet;

use kontiki_types::CollectBTree;

use crate::MoveId;
use crate::controller::{Move, Phase};

/// Returns the migrations that may proceed. Only the first planned migration per (source, target)
/// pair runs, which bounds the concurrent copies during a rebalance. Opposite directions are
/// separate pairs. Committed and cancelled migrations always proceed, since they have little work
/// left.
pub fn runnable_moves<'a>(active: impl Iterator<Item = &'a Move>) -> BTreeSet<MoveId> {
    let mut pairs = BTreeSet::new();
    active
        .filter(|migration| {
            migration.phase != Phase::Planned || pairs.insert((migration.from, migration.to))
        })
        .map(|migration| migration.tag.id)
        .collect_btree()
}
