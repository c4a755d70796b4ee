//! Probes: the gateway's attempt to answer a write with a read (docs/internals/pipelines.md).
//!
//! A probe takes the place of the write that an operation is about to send. The write's request id
//! leaves the connection only if the probe is declined, so no copy of an answered write can exist.

use kontiki_commands::command::functions::Fcall;
use kontiki_commands::command::probe::WriteProbe;
use kontiki_commands::command::scripts::{self, Eval, Source};
use kontiki_commands::command::{Parsed, Write};
use kontiki_commands::{Body, Proposal};
use kontiki_routing::{Failure, Request, RequestBody, Response};
use kontiki_values::{Reply, hash64};

use crate::connection::data_command::transaction;

/// The flag in the ticket of a probe, whose other bits are those of its write.
pub(crate) const PROBE_TICKET: u64 = 1 << 60;

/// The largest write that is probed. A declined probe sends it twice.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// The most kinds of writes that a connection remembers.
const KINDS_MAX: usize = 16;

/// The most writes without effect that must precede a probe.
const THRESHOLD_MAX: u32 = 32;

/// The number of accepted probes that make up for the two which end a streak.
const PROFITABLE_PROBES: u32 = 4;

/// The identity of a kind of write: its commands and scripts, without their arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteKind(u64);

impl WriteKind {
    /// Returns `None` for a write that is never probed.
    pub(crate) fn of(write: &Write) -> Option<Self> {
        let Some(commands) = transaction(write) else {
            let is_blind = matches!(write, Write::Data(command) if command.is_blind());
            return command_hash(0, write).filter(|_| !is_blind).map(Self);
        };
        let hash = commands.iter().try_fold(1, |hash, command| match command {
            Parsed::Write(write) => command_hash(hash, write),
            Parsed::Read(_) => Some(hash),
        });
        hash.filter(|_| !write.covers_keyspace()).map(Self)
    }
}

fn command_hash(seed: u64, write: &Write) -> Option<u64> {
    let Write::Data(command) = write else { return None };
    match (write.data(), write.data()) {
        _ if write.has_unseeded_call() => None,
        (Some(Eval { source: Source::Text(name) | Source::Known(name), .. }), _)
        | (_, Some(Fcall { function: name, .. })) => Some(hash64(seed, name)),
        // `SCRIPT KILL` and the like act outside the state, and must not run twice.
        _ if scripts::needs_leader(write) || write.covers_keyspace() => None,
        _ => Some(seed.rotate_left(8) ^ u64::from(command.tag())),
    }
}

/// The recent history of one kind of write.
#[derive(Debug)]
struct Streak {
    kind: WriteKind,
    /// The number of consecutive writes without effect.
    length: u32,
    /// The length from which writes are probed. It doubles if probes do not pay.
    threshold: u32,
}

/// A connection's choice of the writes to probe.
#[derive(Debug, Default)]
pub(crate) struct ProbePolicy {
    /// The kinds that have been without effect, oldest first.
    streaks: Vec<Streak>,
    /// Whether every write is probed, for tests.
    pub(crate) is_eager: bool,
}

impl ProbePolicy {
    pub(crate) fn should_probe(&self, kind: WriteKind) -> bool {
        self.is_eager || self.streaks.iter().any(|it| it.kind == kind && it.length >= it.threshold)
    }

    /// Records the outcome of a write, whether it was logged or only probed.
    pub(crate) fn record(&mut self, kind: WriteKind, had_no_effect: bool) {
        let Some(streak) = self.streaks.iter_mut().find(|it| it.kind == kind) else {
            if had_no_effect {
                self.streaks.drain(..self.streaks.len().saturating_sub(KINDS_MAX - 1));
                self.streaks.push(Streak { kind, length: 1, threshold: 1 });
            }
            return;
        };
        let Streak { length, threshold, .. } = *streak;
        (streak.length, streak.threshold) = match length.checked_sub(threshold) {
            _ if had_no_effect => (length.saturating_add(1), threshold),
            None => (0, threshold),
            // One job, or one refresh of a consumer, does not end a long idle period.
            Some(PROFITABLE_PROBES..) => (1, 1),
            Some(_) => (0, (2 * threshold).min(THRESHOLD_MAX)),
        };
    }
}

/// The state of a write that is sent alone, and is of a kind that may be probed.
#[derive(Debug)]
pub(crate) struct ProbedWrite {
    pub(crate) kind: WriteKind,
    stage: ProbeStage,
}

#[derive(Debug)]
enum ProbeStage {
    /// The operation's next write is to be probed. It may first fetch a library.
    Due,
    /// The probe is in flight, in place of this request.
    Probing(Box<Request>),
    /// The write goes through the log. A hint tells if it has had no effect.
    Logged {
        had_no_effect: bool,
    },
    Accepted,
    Declined,
}

impl ProbedWrite {
    pub(crate) fn new(kind: WriteKind, should_probe: bool) -> Self {
        let stage = if should_probe {
            ProbeStage::Due
        } else {
            ProbeStage::Logged { had_no_effect: false }
        };
        Self { kind, stage }
    }

    /// Replaces the write that an operation has just requested by its probe, if one is due.
    pub(crate) fn intercept(&mut self, requests: &mut [Request]) {
        if !matches!(self.stage, ProbeStage::Due)
            || matches!(requests, [Request { body: RequestBody::Read(_), .. }] | [])
        {
            return;
        }
        self.stage = ProbeStage::Declined;
        if let [request] = requests
            && let RequestBody::Write(write) = &request.body
            && write.proposal.len() <= WRITE_BYTES_MAX
            && let Ok(Proposal { body: Body::Write(header), .. }) =
                Proposal::decode(&write.proposal)
            && let Ok(write) = Write::decode(&header.command)
        {
            let body = RequestBody::Read(WriteProbe::new(header.slot, write).into());
            let probe = Request { ticket: request.ticket | PROBE_TICKET, to: request.to, body };
            self.stage = ProbeStage::Probing(Box::new(std::mem::replace(request, probe)));
        }
    }

    /// Handles the probe's answer. Returns the answer for the operation, or else sends the write.
    pub(crate) fn on_answer(
        &mut self,
        answer: Response,
        requests: &mut Vec<Request>,
    ) -> Option<Response> {
        let write = match std::mem::replace(&mut self.stage, ProbeStage::Declined) {
            ProbeStage::Probing(write) => write,
            // A late duplicate.
            stage => {
                self.stage = stage;
                return None;
            }
        };
        match answer {
            Response::Reply(Reply::Array(mut replies)) if replies.len() == 1 => {
                self.stage = ProbeStage::Accepted;
                replies.pop().map(Response::Reply)
            }
            // The client has already waited for `request-timeout`.
            Response::Failed(Failure::Unavailable) => Some(answer),
            _ => {
                requests.push(*write);
                None
            }
        }
    }

    pub(crate) fn on_hint(&mut self) {
        if let ProbeStage::Logged { had_no_effect } = &mut self.stage {
            *had_no_effect = true;
        }
    }

    /// Returns `false` after a declined probe, even if the write had no effect: probes do not pay.
    pub(crate) fn had_no_effect(&self) -> bool {
        matches!(self.stage, ProbeStage::Accepted | ProbeStage::Logged { had_no_effect: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of accepted and declined probes, for writes that have an effect at `x`.
    fn probes(writes: &str) -> (usize, usize) {
        let (mut policy, kind, mut counts) = (ProbePolicy::default(), WriteKind(7), (0, 0));
        for had_no_effect in writes.chars().map(|write| write != 'x') {
            if policy.should_probe(kind) {
                *(if had_no_effect { &mut counts.0 } else { &mut counts.1 }) += 1;
            }
            policy.record(kind, had_no_effect);
        }
        counts
    }

    #[test]
    fn probes_only_while_that_pays() {
        assert_eq!(probes(&"x".repeat(100)), (0, 0));
        assert_eq!(probes(&".".repeat(100)), (99, 0));
        assert_eq!(probes(&".x".repeat(100)), (0, 1));
        assert_eq!(probes(&"..xx".repeat(100)), (1, 2));
        assert_eq!(probes(&".........x".repeat(10)), (89, 10));
        assert_eq!(probes(&format!("......{}", "x".repeat(100))), (5, 2));
    }

    #[test]
    fn idle_connection_probes_again_after_any_history() {
        let busy: String = (0..70).map(|idle| ".".repeat(idle / 2) + "xx").collect();
        let (before, after) = (probes(&busy), probes(&(busy.clone() + &".".repeat(100))));
        assert!(after.0 - before.0 >= 100 - THRESHOLD_MAX as usize);
    }
}
