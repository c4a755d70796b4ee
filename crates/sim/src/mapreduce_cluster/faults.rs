//! The faults and the shape of the job in a MapReduce scenario.

use super::toy::Determinism;

/// The enabled faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Faults {
    pub(super) network: bool,
    pub(super) workers: bool,
    pub(super) coordinator: bool,
    pub(super) rot: bool,
    pub(super) straggler: bool,
    /// Whether user code fails occasionally.
    pub(super) failures: bool,
    /// Whether the coordinator crashes and workers pause right after a grant or an acceptance.
    pub(super) critical_points: bool,
    /// Not a fault: whether the job is map-only, so that the maps commit its outputs.
    pub(super) maps_only: bool,
    /// The number of additional workers that fail every task.
    pub(super) broken_workers: u32,
    /// Whether one task kills every worker that runs it.
    pub(super) poison: bool,
    /// Not a fault: the retries per task, if the job is a list of items.
    pub(super) item_retries: Option<u32>,
    /// Not a fault: whether the job has 1,000 maps, 150 reduces and 50 workers.
    pub(super) large: bool,
    /// Whether a worker is replaced every few seconds, for as long as the job runs.
    pub(super) churn: bool,
    /// Whether running workers lose their map outputs.
    pub(super) scratch: bool,
    /// The share of the workers that other workers cannot call, and of those that can call none, in
    /// thousandths.
    pub(super) firewalled: u64,
    /// Whether some tasks hang on the first worker.
    pub(super) hangs: bool,
    /// How a map's output differs between its runs.
    pub(super) determinism: Determinism,
    /// Not a fault: whether the output is in a store, where a commit does not replace an earlier one.
    pub(super) store: bool,
    /// Whether users stop drivers, remove the output, and start other jobs on it.
    pub(super) overlap: bool,
    /// Not a fault: whether many short jobs run beside a long one, whose driver is sometimes suspended.
    pub(super) short_jobs: bool,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            network: false,
            workers: false,
            coordinator: false,
            rot: false,
            straggler: false,
            failures: true,
            critical_points: false,
            broken_workers: 0,
            poison: false,
            item_retries: None,
            large: false,
            churn: false,
            scratch: false,
            firewalled: 0,
            hangs: false,
            determinism: Determinism::Exact,
            store: false,
            overlap: false,
            short_jobs: false,
            maps_only: false,
        }
    }
}

impl Faults {
    pub(super) fn all() -> Self {
        Self {
            network: true,
            workers: true,
            coordinator: true,
            rot: true,
            scratch: true,
            firewalled: 100,
            straggler: true,
            failures: true,
            critical_points: true,
            ..Self::default()
        }
    }
}
