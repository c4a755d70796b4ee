//! Shrinking of a failing seed to fewer faults, fewer clients and a shorter fault phase.

use std::time::Duration;

use super::{Report, SwarmConfig, run};

/// A minimized failing run.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The minimized configuration.
    pub config: SwarmConfig,
    /// The report of the minimized run.
    pub report: Report,
    /// The number of runs that shrinking took.
    pub runs: u32,
}

/// The maximum number of runs for shrinking.
const RUNS_MAX: u32 = 60;

/// Minimizes a failing run. The result violates the same property, though the details may differ.
/// Returns `None` if `report` has no violation.
pub fn shrink(report: &Report, config: &SwarmConfig) -> Option<Shrunk> {
    let property = report.violation.as_ref()?.property;
    let seed = report.seed;
    let mut best = Shrunk { config: config.clone(), report: report.clone(), runs: 0 };
    let attempt = |best: &mut Shrunk, config: SwarmConfig| -> bool {
        if best.runs >= RUNS_MAX {
            return false;
        }
        best.runs += 1;
        let report = run(seed, &config);
        let same =
            report.violation.as_ref().is_some_and(|violation| violation.property == property);
        if same {
            (best.config, best.report) = (config, report);
        }
        same
    };
    let mut faults: Vec<usize> =
        config.only_faults.clone().unwrap_or_else(|| (0..report.plan.len()).collect());
    // Drop the faults one at a time, last first, since those after the violation are never needed.
    for index in faults.clone().into_iter().rev() {
        let without: Vec<_> = faults.iter().copied().filter(|&other| other != index).collect();
        let smaller = SwarmConfig { only_faults: Some(without.clone()), ..best.config.clone() };
        if attempt(&mut best, smaller) {
            faults = without;
        }
    }
    for clients in [(1, 0), (1, 1), (2, 0), (2, 1), (3, 1)] {
        let smaller = SwarmConfig { clients: Some(clients), ..best.config.clone() };
        if attempt(&mut best, smaller) {
            break;
        }
    }
    for seconds in [3, 5, 8, 12, 16] {
        let faults_until = Some(Duration::from_secs(seconds));
        let smaller = SwarmConfig { faults_until, ..best.config.clone() };
        if attempt(&mut best, smaller) {
            break;
        }
    }
    Some(best)
}
