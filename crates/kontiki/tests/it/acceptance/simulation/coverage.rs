//! Fault coverage of a swarm, summed over the outputs of several `kontiki sim` processes.

use anyhow::{Context as _, Result, ensure};
use kontiki_sim::store_cluster::MoveStep;
use kontiki_sim::swarm::{FaultKind, Summary, SwarmConfig};

/// The number of seeds from which a gap in the coverage is not due to chance.
pub(super) const ENOUGH_SEEDS: u64 = 5000;

/// The counters of a [`Summary`] that measure coverage.
#[derive(Default)]
pub(super) struct Coverage(Summary);

impl Coverage {
    pub(super) fn seeds(&self) -> u64 {
        self.0.seeds
    }

    /// Adds the summary that a process has printed.
    pub(super) fn add(&mut self, output: &str) -> Result<()> {
        let (sum, count) = (&mut self.0, |label: &str| count_after(output, label));
        ensure!(count("the shortest seed ")? > 0, "a seed took no virtual time:\n{output}");
        sum.seeds += count("\nseeds: ")?;
        sum.completed += count("\noperations: ")?;
        sum.with_election += count("after the first one in ")?;
        sum.crashes += count("\ncrashes: ")?;
        for kind in FaultKind::ALL {
            // Two spaces end the name, which may be a prefix of another.
            sum.faults[kind.number()] += count(&format!("\n  {}  ", kind.name()))?;
        }
        if output.contains("\nmoves: ") {
            sum.installs_in_move += count("in the middle of moves: ")?;
            sum.joins += count("\ngroups that joined: ")?;
            for (step, faults) in MoveStep::ALL.iter().zip(&mut sum.struck) {
                *faults += count_after(after(output, &format!("\n  {step:?} "))?, ", ")?;
            }
        }
        Ok(())
    }

    /// Describes the events that never happened, or too rarely.
    pub(super) fn gaps(&self, is_sharded: bool) -> Vec<String> {
        // `shortcomings` ignores a small sample. Scaling it up preserves its zeros and its ratios.
        let mut sum = self.0.clone();
        let factor = ENOUGH_SEEDS.div_ceil(sum.seeds);
        for count in [&mut sum.seeds, &mut sum.with_election].into_iter().chain(&mut sum.faults) {
            *count *= factor;
        }
        let mut gaps = sum.shortcomings(&SwarmConfig { is_sharded, ..SwarmConfig::default() });
        gaps.extend((sum.completed == 0).then(|| "no operation completed".to_owned()));
        gaps.extend((sum.crashes == 0).then(|| "no node crashed".to_owned()));
        gaps
    }
}

fn after<'a>(text: &'a str, label: &str) -> Result<&'a str> {
    Ok(text.split_once(label).with_context(|| format!("no {label:?} in:\n{text}"))?.1)
}

fn count_after(text: &str, label: &str) -> Result<u64> {
    let digits = after(text, label)?.trim_start().split(|c: char| !c.is_ascii_digit()).next();
    digits.unwrap_or_default().parse().with_context(|| format!("no number after {label:?}"))
}

#[test]
fn later_batch_closes_gaps() {
    let complete = Summary {
        seeds: 2,
        with_election: 2,
        virtual_min: std::time::Duration::from_secs(30),
        completed: 900,
        crashes: 3,
        faults: [1; FaultKind::ALL.len()],
        moves: 7,
        installs_in_move: 1,
        joins: 1,
        steps: [9; MoveStep::ALL.len()],
        struck: [1; MoveStep::ALL.len()],
        ..Summary::default()
    };
    let mut partial = complete.clone();
    partial.faults[FaultKind::PowerLoss.number()] = 0;
    partial.struck[1] = 0;

    let mut coverage = Coverage::default();
    coverage.add(&format!("\n{partial}")).unwrap();
    assert_eq!(coverage.gaps(false), ["no fault of the kind \"power loss\" happened"]);
    assert_eq!(coverage.gaps(true).len(), 2);
    coverage.add(&format!("\n{complete}")).unwrap();
    assert_eq!((coverage.seeds(), coverage.gaps(true)), (4, Vec::new()));
}
