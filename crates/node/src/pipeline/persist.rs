//! The state engine's flush and compaction threads, which run concurrently with commits.
//!
//! They are separate threads, because a flush frees memory for commits and must never wait for a
//! compaction, which takes seconds.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use kontiki_apply::{Event, StageError};
use kontiki_storage::engine::{Compacted, Effort, EngineError, EngineMeter, Persist};
use kontiki_types::GroupId;
use kontiki_wal::disk::RealDisk;
use kontiki_wal::reserve::Reserve;
use tracing::{error, warn};

use crate::input::{Input, LoopSender};
use crate::pipeline::disk_full;
use crate::runtime::mailbox::{Receiver, Sender, mailbox};
use crate::runtime::priority::lower_priority;
use crate::runtime::spawn::spawn_thread;

/// A request to flush a group's state.
pub(crate) struct PersistJob<P> {
    pub(crate) group: GroupId,
    pub(crate) persister: P,
    pub(crate) reason: FlushReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FlushReason {
    /// Commits may have deleted enough to justify a flush. See [`Persist::check_space`].
    SpaceCheck,
    /// Deleted rows should be reclaimed from disk.
    Deleted,
    /// Commits need memory.
    Memory,
    /// The log needs to be truncated, or the recall of a memory loan needs all rows flushed.
    Log,
}

/// The delay before flushing deletions, which keep their disk space until then. It batches them: a
/// flush costs about the same for few rows as for many, and migrations drop one slot range after
/// another.
const RECLAIM_DELAY: Duration = Duration::from_secs(5);

/// A request to compact a group's tables.
type CompactJob<P> = (GroupId, P);

/// Starts both threads, with the `initial` compaction requests. Returns the sender for
/// flush requests.
pub(crate) fn start<P: Persist>(
    initial: impl Iterator<Item = CompactJob<P>>,
    events: &LoopSender,
    reserve: &Reserve<RealDisk>,
    engine: EngineMeter,
) -> io::Result<Sender<PersistJob<P>>> {
    let (persist, jobs) = mailbox();
    let (compact, compactions) = mailbox();
    compact.send_all(initial);
    let (thread_events, thread_reserve) = (events.clone(), reserve.clone());
    let run = move || persist_loop(&jobs, &thread_events, &compact, &thread_reserve);
    spawn_thread("persist", run)?;
    let (thread_events, thread_reserve) = (events.clone(), reserve.clone());
    let run = move || compact_loop(&compactions, &thread_events, &thread_reserve, &engine);
    spawn_thread("compact", run)?;
    Ok(persist)
}

/// Flushes states, reports each flush to the event loop, and then requests a compaction.
fn persist_loop<P: Persist>(
    jobs: &Receiver<PersistJob<P>>,
    events: &LoopSender,
    compaction: &Sender<CompactJob<P>>,
    reserve: &Reserve<RealDisk>,
) {
    let mut waiting = Vec::new();
    let mut delayed: BTreeMap<GroupId, (Instant, P)> = BTreeMap::new();
    let mut checks: BTreeMap<GroupId, (Instant, P)> = BTreeMap::new();
    loop {
        let next = delayed.values().chain(checks.values()).map(|(at, _)| *at).min();
        jobs.receive(&mut waiting, next.map(|at| at.saturating_duration_since(Instant::now())));
        let now = Instant::now();
        // Coalesce the requests of each group.
        let mut latest = BTreeMap::new();
        for PersistJob { group, persister, reason } in waiting.drain(..) {
            if reason == FlushReason::SpaceCheck {
                checks.insert(group, (now + RECLAIM_DELAY, persister));
                continue;
            }
            if reason == FlushReason::Deleted {
                let at = delayed.get(&group).map_or(now + RECLAIM_DELAY, |(at, _)| *at);
                delayed.insert(group, (at, persister));
                continue;
            }
            let reason = latest.get(&group).map_or(reason, |(_, before)| reason.max(*before));
            latest.insert(group, (persister, reason));
        }
        // A check may read from disk, so run only one between two rounds of flushes.
        let due = checks.iter().find(|(_, (at, _))| *at <= now).map(|(group, _)| *group);
        if let Some((group, (_, persister))) = due.and_then(|group| checks.remove_entry(&group))
            && !persister.presence().is_gone()
            && persister.check_space()
        {
            delayed.insert(group, (now, persister));
        }
        delayed.retain(|group, (at, persister)| {
            let is_due = *at <= now;
            if is_due {
                latest.entry(*group).or_insert((persister.clone(), FlushReason::Deleted)).1 =
                    FlushReason::Deleted;
            }
            !is_due
        });
        for (group, (persister, reason)) in latest {
            // Every commit repeats the request until memory is freed. Skip stale requests, which
            // would create a tiny table that every read must check.
            if reason == FlushReason::Memory && !persister.is_due() {
                continue;
            }
            delayed.remove(&group);
            let persisted = match persister.persist() {
                Err(error) if error.is_full() && disk_full::release(reserve) => persister.persist(),
                persisted => persisted,
            };
            match persisted {
                Ok(applied) => {
                    let presence = persister.presence();
                    events.send(Input::Event(Event::EnginePersisted {
                        group,
                        applied,
                        of: presence,
                    }));
                }
                // The unflushed changes are still in the log, so retry once there may be space.
                Err(error) if error.is_full() => {
                    warn!(%group, %error, "state flush failed");
                    delayed.insert(group, (Instant::now() + RECLAIM_DELAY, persister));
                    continue;
                }
                // After a failed sync, the file's contents are unknown, and a successful retry
                // would prove nothing.
                Err(error) => {
                    error!(%group, %error, "state flush failed");
                    return events.send(failure(group, &error));
                }
            }
            compaction.send((group, persister));
        }
    }
}

/// The pause after a space reclamation step, as a multiple of the step's duration. Client reads and
/// writes take priority, and churn of small rows, such as completion records, overstates the
/// reclaimable space of a state with few large rows.
const RECLAIM_PAUSE: u32 = 7;

/// The time without a flush after which a group is compacted to speed up reads.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// The retry interval while an open view pins reclaimable space.
const PINNED_RETRY: Duration = Duration::from_secs(1);

/// Compacts the groups round-robin, one step at a time, until nothing is left to do.
fn compact_loop<P: Persist>(
    jobs: &Receiver<CompactJob<P>>,
    events: &LoopSender,
    reserve: &Reserve<RealDisk>,
    engine: &EngineMeter,
) {
    lower_priority();
    let mut arrived = Vec::new();
    let mut waiting: VecDeque<(GroupId, P, Effort)> = VecDeque::new();
    let mut delayed: BTreeMap<GroupId, (Instant, P, Effort)> = BTreeMap::new();
    // The end of each group's reclamation pause.
    let mut pauses: BTreeMap<GroupId, Instant> = BTreeMap::new();
    loop {
        let now = Instant::now();
        delayed.retain(|group, (at, persister, effort)| {
            let is_due = *at <= now;
            if is_due {
                waiting.push_back((*group, persister.clone(), *effort));
            }
            !is_due
        });
        let timeout = match delayed.values().map(|(at, ..)| *at).min() {
            _ if !waiting.is_empty() => Some(Duration::ZERO),
            at => at.map(|at| at.saturating_duration_since(now)),
        };
        jobs.receive(&mut arrived, timeout);
        for (group, persister) in arrived.drain(..) {
            // Keep only the latest request, since a snapshot may have replaced the state.
            waiting.retain(|(other, ..)| *other != group);
            delayed.remove(&group);
            waiting.push_back((group, persister, Effort::Space));
        }
        let Some((group, persister, effort)) = waiting.pop_front() else { continue };
        let start = Instant::now();
        pauses.retain(|_, until| *until > start);
        // Don't pause reclamation on a full disk.
        let pause = pauses.get(&group).copied().filter(|_| !engine.is_space_scarce());
        let now = if pause.is_none() { effort } else { Effort::Needed };
        let compacted = match persister.compact(now) {
            Err(error) if error.is_full() && disk_full::release(reserve) => persister.compact(now),
            compacted => compacted,
        };
        match compacted {
            Ok(Compacted::Merged) => waiting.push_back((group, persister, effort)),
            Ok(Compacted::Reclaimed) if engine.is_space_scarce() => {
                waiting.push_back((group, persister, effort));
            }
            Ok(Compacted::Reclaimed) => {
                let until = Instant::now() + start.elapsed() * RECLAIM_PAUSE;
                pauses.insert(group, until);
                delayed.insert(group, (until, persister, effort));
            }
            Ok(Compacted::Pinned) => {
                delayed.insert(group, (start + PINNED_RETRY, persister, effort));
            }
            Ok(Compacted::Nothing) => match pause {
                Some(until) => drop(delayed.insert(group, (until, persister, effort))),
                None if effort < Effort::Reads => {
                    delayed.insert(group, (start + IDLE_AFTER, persister, Effort::Reads));
                }
                None => {}
            },
            // Retry after a delay, or after the next flush.
            Err(error) if error.is_full() => {
                warn!(%group, %error, "compaction failed");
                let pause = start.elapsed() * RECLAIM_PAUSE + IDLE_AFTER;
                delayed.insert(group, (Instant::now() + pause, persister, effort));
            }
            Err(error) => {
                error!(%group, %error, "compaction failed");
                return events.send(failure(group, &error));
            }
        }
    }
}

/// Returns the input that stops the node. After corruption, it restarts and rebuilds the state.
fn failure(group: GroupId, error: &EngineError) -> Input {
    match error.is_damage() {
        true => Input::StageFailed(StageError::damage(group, error.to_string())),
        false => Input::PersistFailed(format!("the state engine: {error}")),
    }
}
