//! The task that turns the node's cumulative counters into the console's history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_types::{CollectBTree, GroupId};

use crate::recorder::history::{Activity, Latencies, SAMPLE_SECONDS};
use crate::runtime::clock;
use crate::shared::LocalNode;

/// Records an interval at every multiple of its length.
pub(crate) async fn run(node: Arc<LocalNode>) {
    let mut readings = Readings::default();
    let mut end = 0;
    loop {
        let now = clock::wall_clock();
        let next = (now.as_secs() + 1).next_multiple_of(SAMPLE_SECONDS);
        // The timer may fire a little early by the wall clock.
        end = if next == end { next + SAMPLE_SECONDS } else { next };
        tokio::time::sleep(Duration::from_secs(end) - now).await;
        let activity = readings.advance(&node);
        let commands = activity.commands.values().map(Latencies::count).sum();
        node.recorder.hot_keys.end_interval(SAMPLE_SECONDS, commands);
        node.recorder.history().record(end, &activity);
    }
}

/// The previous readings of the counters.
#[derive(Default)]
struct Readings {
    /// The calls and the histogram of each command.
    commands: BTreeMap<&'static str, (u64, Vec<u64>)>,
    errors: BTreeMap<String, u64>,
    stages: BTreeMap<String, u64>,
    transactions: BTreeMap<GroupId, [u64; 2]>,
}

impl Readings {
    /// Reads the counters, and returns the activity since the last call.
    fn advance(&mut self, node: &LocalNode) -> Activity {
        let (metrics, mut activity) = (&node.metrics, Activity::default());
        for (entry, stats) in metrics.statistics.commands() {
            let (calls, buckets) = self.commands.entry(entry.name).or_default();
            if increase(calls, stats.calls()) > 0 {
                let counts = stats.latencies().counts();
                buckets.resize(counts.len(), 0);
                let added = buckets.iter_mut().zip(counts).map(|(old, new)| increase(old, new));
                let latencies = Latencies::from_counts(&added.collect::<Vec<_>>());
                activity.commands.insert(entry.name.to_owned(), latencies);
            }
        }
        activity.errors = increases(&mut self.errors, metrics.statistics.errors_by_code());
        let stages = metrics.stages.totals().into_iter().flat_map(|(stage, batches, nanos)| {
            [(format!("{stage}_batches"), batches), (format!("{stage}_nanos"), nanos)]
        });
        activity.counters = increases(&mut self.stages, stages.collect_btree());
        for (&group, placement) in &node.routing_table().groups {
            let old = self.transactions.entry(group).or_default().iter_mut();
            let new = metrics.transactions(group);
            for ((name, old), new) in ["transactions", "conflicts"].into_iter().zip(old).zip(new) {
                // Every replica counts them, so only the leader's count is used.
                let added = increase(old, new);
                if added > 0 && placement.leader == Some(node.id) {
                    *activity.counters.entry(name.to_owned()).or_default() += added;
                }
            }
        }
        activity
    }
}

/// Stores a new reading, and returns the increase. `CONFIG RESETSTAT` restarts a counter from 0.
fn increase(old: &mut u64, new: u64) -> u64 {
    new.checked_sub(std::mem::replace(old, new)).unwrap_or(new)
}

fn increases(old: &mut BTreeMap<String, u64>, new: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut old = std::mem::replace(old, new.clone());
    let added = new.into_iter().map(|(name, new)| {
        let added = increase(&mut old.remove(&name).unwrap_or(0), new);
        (name, added)
    });
    added.filter(|(_, added)| *added > 0).collect_btree()
}
