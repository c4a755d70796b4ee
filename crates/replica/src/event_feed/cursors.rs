//! A node's positions in the event feeds of all groups.
//!
//! Invariant: every event between a cursor's start and its position has been delivered once, in
//! order, or its loss has been reported.
//!
//! A cursor starts at its group's commit index, and the first subscription is confirmed only then. If
//! the confirmation cannot wait, as during an election, the cursor is *overdue*. It then continues from
//! what the replicas had applied before the confirmation. Events that they have recovered from their
//! logs may be old or new, so they count as lost, as do all if no replica had answered.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_shard::GroupRef;
use kontiki_types::{Index, Instant};

use super::REPORT_INTERVAL;
use crate::effect::Effect;
use crate::ownership::BEGINS_AFTER;
use crate::peer::{CursorReport, EventBatch, Horizon};

/// The interval between reports while a cursor has not started.
const START_INTERVAL: Duration = Duration::from_millis(50);

/// The time in which another replica may offer the events that one lacks.
pub(super) const GAP_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for reading the last events of a group that has left the store.
pub(super) const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The commit index is unknown, and no subscription is confirmed.
    Starting,
    /// The commit index is unknown, but a subscription is confirmed.
    Overdue,
    /// The events after this entry are due to the subscribers.
    Started(Index),
}

#[derive(Debug)]
struct Cursor {
    phase: Phase,
    /// The last entry that needs no delivery.
    position: Index,
    /// The last entry that is known to have events, or may have.
    head: Index,
    /// The same as of the answers to the last report, which a replica that keeps up has applied by now.
    due: Index,
    /// The last entry that a replica has recovered, if any has answered before the confirmation.
    recovered: Option<Index>,
    is_streamed: bool,
    /// Whether events were requested since the last report. All replicas answer it, and one suffices.
    has_requested: bool,
    /// The earliest horizon beyond the position, and the time at which to skip to it.
    gap: Option<(Horizon, Instant)>,
    /// The time at which the cursor of a departed group ends, and whether a replica has answered.
    departure: Option<(Instant, bool)>,
}

impl Cursor {
    fn new(phase: Phase) -> Self {
        let (head, due, recovered, is_streamed, has_requested, gap, departure) = Default::default();
        let position = BEGINS_AFTER.index;
        Self { phase, position, head, due, recovered, is_streamed, has_requested, gap, departure }
    }

    fn has_started(&self) -> bool {
        matches!(self.phase, Phase::Started(_))
    }

    /// Skips a gap that no replica has filled in time.
    fn skip_gap(&mut self, clock: Instant, effects: &mut Vec<Effect>) {
        let Some((horizon, _)) = self.gap.take_if(|(_, deadline)| *deadline <= clock) else {
            return;
        };
        effects.push(match horizon.messages > self.position {
            true => Effect::MessagesLost,
            false => Effect::NotificationsLost,
        });
        self.position = horizon.last();
    }
}

/// The acknowledgement of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    pub(crate) position: Index,
    /// Whether the batch's sender should send the next events.
    pub(crate) wants_more: bool,
}

/// The cursors of a node with subscribers.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    cursors: BTreeMap<GroupRef, Cursor>,
    /// Whether the groups were those of a configuration, so that any other group is a new one.
    knows_all_groups: bool,
    reported_at: Option<Instant>,
    /// The clock for timeouts. It skips this node's stalls, in which no replica could be heard.
    clock: Instant,
}

impl Cursors {
    /// Returns the time of the next report.
    pub(crate) fn deadline(&self) -> Instant {
        let is_starting = !self.cursors.values().all(Cursor::has_started);
        let interval = if is_starting { START_INTERVAL } else { REPORT_INTERVAL };
        self.reported_at.map_or(Instant(0), |at| at + interval)
    }

    /// Returns whether a subscription may be confirmed.
    pub(crate) fn is_ready(&self) -> bool {
        self.cursors.values().all(|cursor| cursor.phase != Phase::Starting)
    }

    /// Records that a subscription is confirmed regardless.
    pub(crate) fn mark_overdue(&mut self) {
        let starting = self.cursors.values_mut().filter(|cursor| cursor.phase == Phase::Starting);
        starting.for_each(|cursor| cursor.phase = Phase::Overdue);
    }

    /// Returns the index from which to read a group's backlog, if the group has a cursor.
    pub(crate) fn position(&self, group: GroupRef) -> Option<Index> {
        Some(self.cursors.get(&group)?.position)
    }

    /// Returns whether a group has a cursor that relies on the local replica.
    pub(crate) fn is_local(&self, group: GroupRef) -> bool {
        self.cursors.get(&group).is_some_and(|cursor| !cursor.is_streamed)
    }

    pub(crate) fn groups(&self) -> Vec<GroupRef> {
        self.cursors.keys().copied().collect()
    }

    /// Adopts the store's groups, in ascending order. `is_complete` means that they are those of a
    /// configuration, and `are_empty` that no feed has had an event yet.
    pub(crate) fn set_groups(&mut self, groups: &[GroupRef], is_complete: bool, are_empty: bool) {
        let phase = if self.knows_all_groups || are_empty {
            Phase::Started(Index(0))
        } else if self.reported_at.is_some()
            && !self.cursors.values().any(|it| it.phase == Phase::Starting)
        {
            Phase::Overdue
        } else {
            Phase::Starting
        };
        self.knows_all_groups = is_complete;
        for &group in groups {
            let cursor = self.cursors.entry(group).or_insert_with(|| Cursor::new(phase));
            if are_empty {
                cursor.phase = phase;
            }
        }
        self.cursors.retain(|group, cursor| {
            if groups.binary_search(group).is_ok() {
                return true;
            }
            cursor.departure.get_or_insert((self.clock + DEPARTURE_TIMEOUT, false));
            cursor.phase != Phase::Starting && !are_empty
        });
    }

    /// Fires the timeouts, and returns the report for the peers. `applied` returns the applied index
    /// of a local replica that serves.
    pub(crate) fn report(
        &mut self,
        now: Instant,
        applied: impl Fn(GroupRef) -> Option<Index>,
        effects: &mut Vec<Effect>,
    ) -> Vec<CursorReport> {
        let elapsed = self.reported_at.replace(now).map(|at| now.since(at));
        self.clock = self.clock + elapsed.unwrap_or_default().min(REPORT_INTERVAL);
        let mut reports = Vec::with_capacity(self.cursors.len());
        self.cursors.retain(|&group, cursor| {
            cursor.skip_gap(self.clock, effects);
            if let Some((_, has_answer)) = cursor.departure.filter(|(end, _)| *end <= self.clock) {
                let is_complete = has_answer && cursor.position >= cursor.head;
                effects.extend((!is_complete).then_some(Effect::MessagesLost));
                return false;
            }
            let keeps_up = applied(group).is_some_and(|it| it.min(cursor.position) >= cursor.due);
            cursor.is_streamed = !keeps_up || cursor.gap.is_some() || cursor.departure.is_some();
            cursor.has_requested = false;
            let position = cursor.has_started().then_some(cursor.position);
            reports.push(CursorReport { group, position, is_streamed: cursor.is_streamed });
            true
        });
        reports
    }

    /// Delivers the new events of a batch. Returns the acknowledgement, if a peer's batch needs one.
    pub(crate) fn on_batch(
        &mut self,
        batch: EventBatch,
        is_remote: bool,
        effects: &mut Vec<Effect>,
    ) -> Option<Acknowledgement> {
        let EventBatch { group, after, upto, events, horizon, head, commit, recovered } = batch;
        let cursor = self.cursors.get_mut(&group)?;
        let has_events = !events.is_empty();
        cursor.head = cursor.head.max(head);
        if !has_events {
            cursor.due = cursor.due.max(head);
        }
        cursor.departure.iter_mut().for_each(|(_, has_answer)| *has_answer = true);
        let (was_started, before) = (cursor.has_started(), cursor.position);
        let start = match (cursor.phase, commit) {
            (Phase::Started(start), _) => start,
            (Phase::Starting, Some(commit)) => {
                cursor.position = before.max(commit);
                commit
            }
            (Phase::Overdue, Some(commit)) => {
                cursor.recovered.map_or(commit, |known| known.max(recovered).min(commit))
            }
            (Phase::Starting, None) => {
                cursor.position = before.max(upto);
                cursor.recovered = cursor.recovered.max(Some(recovered));
                return None;
            }
            (Phase::Overdue, None) => return None,
        };
        cursor.phase = Phase::Started(start);

        let is_covered = horizon.last() <= cursor.position;
        if !is_covered {
            let gap = cursor.gap.get_or_insert((horizon, self.clock + GAP_TIMEOUT));
            gap.0 = std::cmp::min_by_key(gap.0, horizon, |horizon| horizon.last());
        } else if upto.max(head) > cursor.position {
            cursor.gap = None;
        }
        if is_covered && after <= cursor.position {
            for (index, message) in events {
                if index > start.max(before) {
                    effects.push(Effect::Publish(message));
                } else if index > cursor.position {
                    effects.push(Effect::MessagesLost);
                    cursor.position = start;
                }
            }
            cursor.position = cursor.position.max(upto);
        }

        let may_request = match has_events {
            true => cursor.position > before,
            false => cursor.is_streamed && !cursor.has_requested,
        };
        let wants_more = is_remote && is_covered && head > cursor.position && may_request;
        cursor.has_requested |= wants_more;
        (is_remote && has_events || wants_more || !was_started)
            .then_some(Acknowledgement { position: cursor.position, wants_more })
    }
}
