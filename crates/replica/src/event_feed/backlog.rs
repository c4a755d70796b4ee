//! The recent events of the local replicas.
//!
//! Invariant: a backlog has all events of the applied entries after its horizon.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_routing::Message;
use kontiki_shard::GroupRef;
use kontiki_types::{Index, Instant};

use crate::peer::{EventBatch, Horizon};

/// The size of all backlogs from which the oldest events are dropped.
pub(super) const BYTES_MAX: usize = 16 << 20;

/// The same limit for events that a reader has yet to acknowledge. It absorbs a burst.
pub(super) const AWAITED_BYTES_MAX: usize = 128 << 20;

/// The time for which an event, or the backlog of a removed replica, is kept.
pub(super) const AGE_MAX: Duration = Duration::from_secs(60);

/// A message or a keyspace notification of the entry `index`.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) index: Index,
    pub(crate) is_notification: bool,
    pub(crate) message: Message,
}

impl Event {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.message.channel.len() + self.message.payload.len()
    }
}

#[derive(Debug, Default)]
struct Backlog {
    events: VecDeque<Event>,
    horizon: Horizon,
    /// The last applied entry, and the time of the removal, once the replica is removed.
    end: Option<(Index, Instant)>,
}

/// The backlogs of all groups, which share one budget.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    groups: BTreeMap<GroupRef, Backlog>,
    /// The time and the last entry of each append, oldest first.
    appends: VecDeque<(Instant, GroupRef, Index)>,
    bytes: usize,
}

impl Backlogs {
    /// Starts an empty backlog, for a replica that does not know the events up to `unknown`.
    pub(crate) fn reset(&mut self, group: GroupRef, unknown: Index) {
        let horizon = Horizon { messages: unknown, notifications: unknown };
        let old = self.groups.insert(group, Backlog { horizon, ..Backlog::default() });
        self.bytes -= old.iter().flat_map(|old| &old.events).map(Event::bytes).sum::<usize>();
    }

    /// Ends the backlog of a removed replica. It stays readable, since it may be the group's last.
    pub(crate) fn close(&mut self, group: GroupRef, applied: Index, now: Instant) {
        self.groups.entry(group).and_modify(|backlog| backlog.end = Some((applied, now)));
    }

    /// Adds all events of the next entries.
    pub(crate) fn append(&mut self, group: GroupRef, events: Vec<Event>, now: Instant) {
        let (Some(backlog), Some(last)) = (self.groups.get_mut(&group), events.last()) else {
            return;
        };
        self.appends.push_back((now, group, last.index));
        self.bytes += events.iter().map(Event::bytes).sum::<usize>();
        backlog.events.extend(events);
    }

    /// Drops the oldest events beyond the limits. `is_awaited` tells whether a reader lacks an entry.
    pub(crate) fn trim(&mut self, now: Instant, is_awaited: impl Fn(GroupRef, Index) -> bool) {
        while let Some(&(at, group, last)) = self.appends.front() {
            let is_full = self.bytes > BYTES_MAX
                && (self.bytes > AWAITED_BYTES_MAX || !is_awaited(group, last));
            if !is_full && now.since(at) < AGE_MAX {
                return;
            }
            self.appends.pop_front();
            let Some(Backlog { events, horizon, .. }) = self.groups.get_mut(&group) else {
                continue;
            };
            for event in events.drain(..events.partition_point(|event| event.index <= last)) {
                self.bytes -= event.bytes();
                match event.is_notification {
                    true => horizon.notifications = event.index,
                    false => horizon.messages = event.index,
                }
            }
            if events.is_empty() {
                events.shrink_to(1024);
            }
        }
    }

    /// Drops the emptied backlogs of replicas that were removed long ago.
    pub(crate) fn remove_closed(&mut self, now: Instant) {
        self.groups.retain(|_, backlog| {
            !backlog.events.is_empty() || backlog.end.is_none_or(|(_, at)| now.since(at) < AGE_MAX)
        });
    }

    /// Returns the events after `after`: those of whole entries, up to `bytes_max`, but of at least one
    /// entry unless that is zero. `applied` is the applied index of the replica, if it exists.
    pub(crate) fn read(
        &self,
        group: GroupRef,
        after: Index,
        applied: Option<Index>,
        bytes_max: usize,
    ) -> Option<EventBatch> {
        let Backlog { events, horizon, end } = self.groups.get(&group)?;
        let head = events.back().map_or(horizon.last(), |event| event.index);
        // Events are appended before their entries count as applied.
        let upto = applied.or(end.map(|(index, _)| index))?.max(head);
        let (horizon, commit, recovered) = (*horizon, None, Index(0));
        let mut batch =
            EventBatch { group, after, upto, events: Vec::new(), horizon, head, commit, recovered };
        // Events behind a gap are of no use to the reader.
        let bytes_max = if horizon.last() <= after { bytes_max } else { 0 };
        let (mut bytes, mut first) = (0, None);
        for event in events.range(events.partition_point(|event| event.index <= after)..) {
            bytes += event.bytes();
            let is_first = *first.get_or_insert(event.index) == event.index;
            if bytes > bytes_max && !(is_first && bytes_max > 0) {
                batch.upto = Index(event.index.0 - 1);
                batch.events.truncate(batch.events.partition_point(|it| it.0 < event.index));
                break;
            }
            batch.events.push((event.index, event.message.clone()));
        }
        Some(batch)
    }
}
