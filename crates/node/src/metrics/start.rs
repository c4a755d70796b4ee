//! Startup time metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// The `stage` label.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StageLabel {
    stage: &'static str,
}

/// The duration of each startup stage.
pub(crate) struct StartMetrics(Family<StageLabel, Gauge<f64, AtomicU64>>);

impl StartMetrics {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let family = Family::default();
        registry.register_with_unit(
            "start",
            "Duration of each startup stage; listening, led, applied and served are measured from \
             the beginning of startup",
            Unit::Seconds,
            family.clone(),
        );
        Self(family)
    }

    pub(crate) fn record(&self, stage: &'static str, duration: Duration) {
        self.0.get_or_create(&StageLabel { stage }).set(duration.as_secs_f64());
    }
}
