//! Slot migration metrics: totals, and series for each migration that this node drives.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kontiki_shard::{MoveId, Side, Stage};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

/// Histogram buckets for cutover time. They are dense up to 50 ms, the threshold that matters to
/// operators.
const FREEZE_BUCKETS: [f64; 16] = [
    0.001, 0.002, 0.003, 0.005, 0.007, 0.01, 0.015, 0.02, 0.03, 0.04, 0.05, 0.075, 0.1, 0.2, 1.0,
    5.0,
];

/// The number of finished migrations whose series are retained.
const FINISHED_RETAINED: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StageLabel {
    id: u64,
    side: &'static str,
    stage: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MigrationLabel {
    id: u64,
}

/// Slot migration metrics. Except for the stages, they cover the migrations whose source this node
/// leads.
#[derive(Debug)]
pub(crate) struct MigrationMetrics {
    pub(crate) attempts: Counter,
    pub(crate) completed: Counter,
    pub(crate) aborted: Counter,
    bytes: Counter,
    freeze_seconds: Histogram,
    stages: Family<StageLabel, Gauge>,
    bytes_by_id: Family<MigrationLabel, Gauge>,
    freeze_by_id: Family<MigrationLabel, Gauge<f64, AtomicU64>>,
    sides: Mutex<Sides>,
}

#[derive(Debug, Default)]
struct Sides {
    /// The current stage of each source or target that this node drives.
    active: Vec<StageLabel>,
    /// Finished migrations that still have series, oldest first.
    finished: VecDeque<MigrationLabel>,
}

pub(crate) fn side_name(side: Side) -> &'static str {
    match side {
        Side::Source => "source",
        Side::Target => "target",
    }
}

impl MigrationMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        macro_rules! metric {
            ($name:literal, $help:literal) => {{
                let metric = Default::default();
                registry.register($name, $help, Clone::clone(&metric));
                metric
            }};
        }
        let freeze_seconds = Histogram::new(FREEZE_BUCKETS);
        registry.register_with_unit(
            "move_freeze",
            "Cutover time, during which the migrating slots are frozen",
            Unit::Seconds,
            freeze_seconds.clone(),
        );
        let attempts: Counter = metric!("move_attempts", "Slot migration attempts started");
        let completed: Counter = metric!("moves_done", "Slot migrations completed");
        let aborted: Counter = metric!("move_attempts_given_up", "Slot migration attempts aborted");
        let bytes: Counter = metric!("move_bytes_sent", "Bytes sent by all slot migrations");
        let stages: Family<StageLabel, Gauge> = metric!(
            "move_stage",
            "1 for the current stage of each slot migration that this node drives"
        );
        let bytes_by_id: Family<MigrationLabel, Gauge> =
            metric!("move_sent_bytes", "Bytes sent by an active or recent slot migration");
        let freeze_by_id: Family<MigrationLabel, Gauge<f64, AtomicU64>> =
            metric!("migration_cutover_seconds", "Cutover time of a recent slot migration");
        let sides = Mutex::default();
        Self {
            attempts,
            completed,
            aborted,
            bytes,
            freeze_seconds,
            stages,
            bytes_by_id,
            freeze_by_id,
            sides,
        }
    }

    pub(crate) fn record_sent(&self, id: MoveId, bytes: u64) {
        self.bytes.inc_by(bytes);
        let label = MigrationLabel { id: id.0 };
        self.bytes_by_id.get_or_create(&label).inc_by(bytes.cast_signed());
    }

    /// Returns the id, stage and sent bytes of each migration whose source this node drives.
    pub(crate) fn sources(&self) -> Vec<(u64, &'static str, i64)> {
        let sides = self.sides.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = |id| self.bytes_by_id.get(&MigrationLabel { id }).map_or(0, |it| it.get());
        let sources = sides.active.iter().filter(|label| label.side == side_name(Side::Source));
        sources.map(|label| (label.id, label.stage, bytes(label.id))).collect()
    }

    /// Records a migration's cutover time.
    pub(crate) fn record_cutover(&self, id: MoveId, duration: Duration) {
        self.freeze_seconds.observe(duration.as_secs_f64());
        self.freeze_by_id.get_or_create(&MigrationLabel { id: id.0 }).set(duration.as_secs_f64());
    }

    /// Records a side's new stage. `None` means that this node no longer drives the side.
    pub(crate) fn set_stage(&self, id: MoveId, side: Side, stage: Option<Stage>) {
        let side = side_name(side);
        let mut sides = self.sides.lock().unwrap_or_else(PoisonError::into_inner);
        for old in sides.active.extract_if(.., |old| old.id == id.0 && old.side == side) {
            self.stages.remove(&old);
        }
        if let Some(stage) = stage {
            let label = StageLabel { id: id.0, side, stage: stage.name() };
            self.stages.get_or_create(&label).set(1);
            sides.active.push(label);
        } else if side == side_name(Side::Source) {
            sides.finished.retain(|ended| ended.id != id.0);
            sides.finished.push_back(MigrationLabel { id: id.0 });
            let excess = sides.finished.len().saturating_sub(FINISHED_RETAINED);
            for old in sides.finished.drain(..excess) {
                self.bytes_by_id.remove(&old);
                self.freeze_by_id.remove(&old);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn tracks_stages_and_drops_old_series() {
        let mut registry = Registry::default();
        let metrics = MigrationMetrics::new(&mut registry);
        let page = || {
            let mut page = String::new();
            encode(&mut page, &registry).unwrap();
            page
        };
        for id in (1..=40).map(MoveId) {
            metrics.set_stage(id, Side::Source, Some(Stage::Copying));
            metrics.set_stage(id, Side::Target, Some(Stage::Committed));
            metrics.record_sent(id, 7);
            metrics.set_stage(id, Side::Source, Some(Stage::Frozen));
            metrics.record_cutover(id, Duration::from_millis(3));
        }
        let text = page();
        assert!(text.contains("move_stage{id=\"4\",side=\"source\",stage=\"frozen\"} 1"), "{text}");
        assert!(!text.contains("stage=\"copying\""), "{text}");
        for id in (1..=40).map(MoveId) {
            metrics.set_stage(id, Side::Source, None);
        }
        let text = page();
        assert!(!text.contains("stage=\"frozen\""), "{text}");
        assert!(text.contains("stage=\"committed\""), "{text}");
        assert!(text.contains("move_sent_bytes{id=\"40\"} 7"), "{text}");
        assert!(text.contains("migration_cutover_seconds{id=\"9\"} 0.003"), "{text}");
        assert!(!text.contains("move_sent_bytes{id=\"8\"}"), "{text}");
    }
}
