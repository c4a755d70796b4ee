//! The driver of the production copy phase on a simulated worker.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_schedule::{CopyPhase, MapOutput, WorkerId};
use kontiki_types::Instant;

use super::message::CopyReply;
use super::toy::Counts;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A reduce attempt that copies its partition.
#[derive(Debug)]
pub(super) struct Copier {
    pub(super) phase: CopyPhase,
    /// The position in the list of map outputs.
    pub(super) position: u64,
    pub(super) may_reduce: bool,
    pub(super) sum: Counts,
    deadlines: BTreeMap<WorkerId, Instant>,
}

impl Copier {
    pub(super) fn new(phase: CopyPhase) -> Self {
        Self {
            phase,
            position: 0,
            may_reduce: false,
            sum: Counts::new(),
            deadlines: BTreeMap::new(),
        }
    }

    /// Ends the calls that have timed out, and returns the next one.
    pub(super) fn next_call(&mut self, now: Instant) -> Option<(WorkerId, Vec<MapOutput>)> {
        self.deadlines.retain(|worker, deadline| {
            if *deadline <= now {
                self.phase.end_call(*worker, Err("timed out".to_owned()), now);
            }
            *deadline > now
        });
        let (worker, outputs) = self.phase.next_call(now)?;
        self.deadlines.insert(worker, now + CALL_TIMEOUT);
        Some((worker, outputs))
    }

    pub(super) fn on_reply(&mut self, reply: CopyReply) {
        self.may_reduce |= reply.may_reduce;
        if reply.since == self.position {
            self.position = reply.next;
            reply.outputs.into_iter().for_each(|output| self.phase.add_output(output));
        }
    }

    pub(super) fn on_buckets(
        &mut self,
        from: WorkerId,
        buckets: Vec<(MapOutput, Option<Counts>)>,
        now: Instant,
    ) {
        for (output, bucket) in buckets {
            match bucket {
                None => self
                    .phase
                    .record_unreadable(output, "an output is missing or corrupt".to_owned()),
                Some(counts) if self.phase.record_copy(output.map) => {
                    counts
                        .into_iter()
                        .for_each(|(number, count)| *self.sum.entry(number).or_default() += count);
                }
                Some(_) => {}
            }
        }
        self.deadlines.remove(&from);
        self.phase.end_call(from, Ok(()), now);
    }
}
