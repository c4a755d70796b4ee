//! Tests of a cursor that reads the backlogs of several replicas.

use std::ops::RangeInclusive;
use std::time::Duration;

use kontiki_routing::{Message, Topic};
use kontiki_shard::GroupRef;
use kontiki_types::{GroupId, Index, Instant, NodeId};

use super::backlog::{AGE_MAX, AWAITED_BYTES_MAX, BYTES_MAX};
use super::cursors::{DEPARTURE_TIMEOUT, GAP_TIMEOUT};
use super::{Backlogs, Cursors, Event, READER_TIMEOUT, REPORT_INTERVAL, Readers};
use crate::effect::Effect;
use crate::peer::{CursorReport, EventBatch};

const GROUP: GroupRef = GroupRef { id: GroupId(1), joined: 0 };
const NOTHING: [&str; 0] = [];

fn event(index: u64, is_notification: bool) -> Event {
    let (channel, payload) = (index.to_string().into(), "".into());
    let message = Message { topic: Topic::Channel, channel, payload };
    Event { index: Index(index), is_notification, message }
}

/// Returns a replica that has started after entry `unknown`, and has applied one message per entry.
fn replica(unknown: u64, entries: RangeInclusive<u64>) -> Backlogs {
    let mut backlogs = Backlogs::default();
    backlogs.reset(GROUP, Index(unknown));
    entries.for_each(|index| backlogs.append(GROUP, vec![event(index, false)], Instant(0)));
    backlogs
}

fn read(replica: &Backlogs, after: u64, bytes_max: usize) -> EventBatch {
    replica.read(GROUP, Index(after), Some(Index(0)), bytes_max).expect("a backlog")
}

fn describe(effects: Vec<Effect>) -> Vec<String> {
    let describe = |effect| match effect {
        Effect::Publish(message) => String::from_utf8_lossy(&message.channel).into_owned(),
        other => format!("{other:?}"),
    };
    effects.into_iter().map(describe).collect()
}

struct Reader {
    cursors: Cursors,
    now: Instant,
}

impl Reader {
    fn starting() -> Self {
        let mut reader = Self { cursors: Cursors::default(), now: Instant(0) };
        reader.cursors.set_groups(&[GROUP], true, false);
        reader.wait(REPORT_INTERVAL);
        reader
    }

    fn at(commit: u64) -> Self {
        let mut reader = Self::starting();
        assert!(!reader.cursors.is_ready());
        reader.take(EventBatch {
            commit: Some(Index(commit)),
            ..read(&replica(0, 2..=commit), 0, 0)
        });
        assert!(reader.cursors.is_ready());
        reader
    }

    fn take(&mut self, batch: EventBatch) -> Vec<String> {
        let mut effects = Vec::new();
        self.cursors.on_batch(batch, true, &mut effects);
        describe(effects)
    }

    fn read(&mut self, replica: &Backlogs) -> Vec<String> {
        self.take(read(replica, self.cursors.position(GROUP).expect("a cursor").0, usize::MAX))
    }

    fn wait(&mut self, time: Duration) -> Vec<String> {
        let (end, mut effects) = (self.now + time, Vec::new());
        while self.now < end {
            self.now = self.now + REPORT_INTERVAL;
            self.cursors.report(self.now, |_| None, &mut effects);
        }
        describe(effects)
    }
}

#[test]
fn overlapping_late_and_early_batches_deliver_each_event_once() {
    let (mut reader, slow, fast) = (Reader::at(10), replica(0, 2..=12), replica(0, 2..=14));
    assert_eq!(reader.take(read(&fast, 12, usize::MAX)), NOTHING);
    assert_eq!(reader.take(read(&slow, 8, usize::MAX)), ["11", "12"]);
    assert_eq!(reader.take(read(&fast, 10, usize::MAX)), ["13", "14"]);
    assert_eq!(reader.take(read(&slow, 10, usize::MAX)), NOTHING);
}

#[test]
fn batch_has_whole_entries() {
    let mut backlogs = replica(0, 2..=2);
    backlogs.append(GROUP, [4, 4, 4, 6].map(|index| event(index, true)).into(), Instant(0));
    let extent = |after, bytes_max| {
        let batch = read(&backlogs, after, bytes_max);
        (batch.events.len(), batch.upto.0, batch.head.0)
    };
    assert_eq!(extent(1, 0), (0, 1, 6));
    assert_eq!(extent(1, 3 * size_of::<Event>()), (1, 3, 6));
    assert_eq!(extent(2, 1), (3, 5, 6));
}

#[test]
fn another_replica_fills_the_gap_of_a_restarted_one() {
    let (mut reader, restarted) = (Reader::at(10), replica(12, 13..=14));
    assert_eq!(reader.read(&restarted), NOTHING);
    assert_eq!(reader.read(&replica(0, 2..=12)), ["11", "12"]);
    assert_eq!(reader.wait(2 * GAP_TIMEOUT), NOTHING);
    assert_eq!(reader.read(&restarted), ["13", "14"]);
}

#[test]
fn gap_tells_what_is_lost() {
    for (has_message, loss) in [(true, "MessagesLost"), (false, "NotificationsLost")] {
        let (mut reader, mut backlogs) = (Reader::at(10), replica(0, 2..=10));
        backlogs.append(GROUP, vec![event(11, !has_message), event(12, true)], Instant(0));
        backlogs.append(GROUP, vec![event(13, false)], Instant(1));
        backlogs.trim(Instant(0) + AGE_MAX, |_, _| true);
        assert_eq!(reader.read(&backlogs), NOTHING);
        assert_eq!(reader.wait(GAP_TIMEOUT), [loss]);
        assert_eq!(reader.read(&backlogs), ["13"]);
    }
}

#[test]
fn backlog_is_bounded_and_keeps_more_for_a_reader() {
    for (is_awaited, bytes_max) in [(false, BYTES_MAX), (true, AWAITED_BYTES_MAX)] {
        let (mut backlogs, payload) = (replica(0, 2..=2), bytes::Bytes::from(vec![0; 1 << 20]));
        for index in 3..=200 {
            let mut large = event(index, false);
            large.message.payload = payload.clone();
            backlogs.append(GROUP, vec![large], Instant(0));
            backlogs.trim(Instant(0), |_, _| is_awaited);
        }
        let kept = 200 - read(&backlogs, 0, 0).horizon.messages.0;
        assert_eq!(kept as usize, (bytes_max >> 20) - 1);
    }
}

#[test]
fn silent_reader_keeps_its_events_but_is_not_awaited() {
    let report = [CursorReport { group: GROUP, position: Some(Index(4)), is_streamed: true }];
    let mut readers = Readers::default();
    readers.on_report(NodeId(2), &report, Instant(0));
    readers.expire(Instant(0) + READER_TIMEOUT);
    assert_eq!((readers.positions(GROUP).count(), readers.ready(GROUP)), (0, Vec::new()));
    assert!(readers.lack(GROUP, Index(5)) && !readers.lack(GROUP, Index(4)));
    readers.expire(Instant(0) + AGE_MAX);
    assert!(!readers.lack(GROUP, Index(5)));
}

#[test]
fn overdue_cursor_reports_the_events_of_unknown_age() {
    let cases = [(10, 11, &["12"][..]), (11, 11, &["MessagesLost", "12"]), (11, 10, &["11", "12"])];
    for (last, recovered, expected) in cases {
        let mut reader = Reader::starting();
        assert_eq!(reader.read(&replica(0, 2..=10)), NOTHING);
        reader.cursors.mark_overdue();
        let mut backlogs = replica(0, 2..=last);
        backlogs.append(GROUP, vec![event(12, false)], Instant(0));
        let (commit, recovered) = (Some(Index(11)), Index(recovered));
        let batch = EventBatch { commit, recovered, ..read(&backlogs, 10, usize::MAX) };
        assert_eq!(reader.take(batch), expected);
    }
}

#[test]
fn new_group_is_read_from_its_beginning() {
    let mut reader = Reader { cursors: Cursors::default(), now: Instant(0) };
    reader.cursors.set_groups(&[], true, false);
    reader.cursors.set_groups(&[GROUP], true, false);
    assert_eq!(reader.read(&replica(1, 2..=3)), ["2", "3"]);
}

#[test]
fn departed_group_is_read_to_its_end() {
    let (mut heard, mut cut_off) = (Reader::at(10), Reader::at(10));
    heard.cursors.set_groups(&[], true, false);
    cut_off.cursors.set_groups(&[], true, false);
    assert_eq!(heard.read(&replica(0, 2..=11)), ["11"]);
    assert_eq!(heard.wait(DEPARTURE_TIMEOUT), NOTHING);
    assert_eq!(cut_off.wait(DEPARTURE_TIMEOUT), ["MessagesLost"]);
    assert_eq!(heard.cursors.position(GROUP), None);
}
