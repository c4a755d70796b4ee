//! The rounds of health reports: their exchange, their expiry, and the hysteresis of the judgement.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_routing::Readiness;
use kontiki_types::{CollectBTree, Incarnation, Instant, NodeId};

use super::Nodes;
use crate::health::{
    HealthMessage, HealthReport, NodeVitals, Pauses, Reports, Sickness, SyncSamples, SyncTotals,
    judge, needs_samples,
};
use crate::silence;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// The consecutive rounds that make a node sick. Peers notice a crash up to three rounds apart, which
/// looks like a broken link. Counting rounds instead of time discounts a pause of the observer.
const ONSET_ROUNDS: u32 = 4;

/// The consecutive rounds that end a sickness.
const RECOVERY_ROUNDS: u32 = 12;

/// A value that follows its input only after a streak of higher or of lower ones.
#[derive(Debug, Default)]
struct Hysteresis<T> {
    value: T,
    higher: u32,
    lower: u32,
}

impl<T: Ord + Copy + Default> Hysteresis<T> {
    fn update(&mut self, input: T) -> T {
        (self.higher, self.lower) = match input.cmp(&self.value) {
            Ordering::Greater => (self.higher + 1, 0),
            Ordering::Less => (0, self.lower + 1),
            Ordering::Equal => (0, 0),
        };
        if self.higher >= ONSET_ROUNDS || self.lower >= RECOVERY_ROUNDS {
            *self = Self { value: input, ..Self::default() };
        }
        self.value
    }
}

/// The state kept about one boot of a node.
#[derive(Debug, Default)]
struct TrackedNode {
    report: HealthReport,
    received_at: Instant,
    /// The `sent_at` of its last message and the time of arrival, until that is echoed.
    ping: Option<(u64, Instant)>,
    round_trip_micros: Option<u64>,
    sickness: Hysteresis<Option<Sickness>>,
    has_broken_link: Hysteresis<bool>,
}

/// The last time at which a node worked: it ran, and its disk completed syncs or was full.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastProgress {
    pub(crate) at: Instant,
    /// The same, without the boots of a crash loop.
    pub(crate) lasting_at: Instant,
    /// The same, counting only the boots that have proved stable, and the first one that was seen.
    stable_at: Instant,
    stable_boot: Option<(Incarnation, u32)>,
    /// The first boot since then. It counts for as long as it runs, so that one restart is no loop.
    next_boot: Option<(Incarnation, u32)>,
}

impl LastProgress {
    fn record(&mut self, report: &HealthReport, received_at: Instant, stable_after: Duration) {
        let hung = if report.is_full { 0 } else { report.sync.pending };
        let at = Instant(received_at.0.saturating_sub(hung));
        let uptime = report.round.saturating_mul(ROUND_INTERVAL.as_micros() as u64);
        let is_stable = Duration::from_micros(uptime.saturating_sub(hung)) >= stable_after
            || self.stable_boot.is_none_or(|it| it == report.boot);
        if is_stable {
            (self.stable_at, self.stable_boot, self.next_boot) = (at, Some(report.boot), None);
        }
        let is_counted = is_stable || *self.next_boot.get_or_insert(report.boot) == report.boot;
        (self.at, self.lasting_at) = (at, if is_counted { at } else { self.stable_at });
    }
}

/// The reports of all nodes, including the local one.
#[derive(Debug, Default)]
pub(crate) struct HealthTracker {
    /// The time of the next round, once there has been one.
    round_at: Option<Instant>,
    samples: SyncSamples,
    pauses: Pauses,
    tracked: BTreeMap<NodeId, TrackedNode>,
    progress: BTreeMap<NodeId, LastProgress>,
}

impl HealthTracker {
    pub(crate) fn deadline(&self) -> Instant {
        self.round_at.unwrap_or(Instant::MAX)
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.round_at.is_none_or(|at| at <= now)
    }

    /// Starts a round with the local report. Returns whether the log should sync, for a sample.
    pub(crate) fn measure(
        &mut self,
        totals: SyncTotals,
        is_full: bool,
        nodes: &Nodes,
        now: Instant,
    ) -> bool {
        let due = self.round_at.replace(now + ROUND_INTERVAL).unwrap_or(now);
        self.tracked.retain(|node, it| is_current(&it.report, nodes) || *node == nodes.id());
        let is_sender = |peer: &NodeId| nodes.silence(*peer, now) < silence::LINK_BROKEN;
        let round_trip = |peer| (peer, self.tracked.get(&peer).and_then(|it| it.round_trip_micros));
        let senders = nodes.peer_ids().filter(is_sender).map(round_trip).collect_btree();
        let is_idle = self.samples.is_idle(totals);
        let own = self.tracked.entry(nodes.id()).or_default();
        own.received_at = now;
        own.report = HealthReport {
            node: nodes.id(),
            boot: (nodes.me().incarnation, nodes.me().boot),
            round: own.report.round + 1,
            sync: self.samples.record(totals),
            pause_micros: self.pauses.record(due, now).as_micros() as u64,
            is_full,
            is_sick: own.sickness.value.is_some(),
            senders,
        };
        is_idle && !is_full && needs_samples(&self.reports(now))
    }

    /// Returns this round's message from the node `me` to `peer`.
    pub(crate) fn message(&mut self, me: NodeId, peer: NodeId, now: Instant) -> HealthMessage {
        let ping = self.tracked.get_mut(&peer).and_then(|it| it.ping.take());
        let reports = self.reports(now);
        let is_missing = |node: NodeId| {
            node != peer && reports.get(&peer).is_none_or(|it| !it.senders.contains_key(&node))
        };
        let selected = reports.values().filter(|it| it.node == me || is_missing(it.node));
        HealthMessage {
            sent_at: now.0,
            echo: ping.map(|(sent_at, at)| sent_at.saturating_add(now.0.saturating_sub(at.0))),
            reports: selected.map(|&report| report.clone()).collect(),
        }
    }

    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: HealthMessage,
        nodes: &Nodes,
        now: Instant,
    ) {
        for report in message.reports.into_iter().filter(|it| is_current(it, nodes)) {
            let known = self.tracked.entry(report.node).or_default();
            if known.report.boot != report.boot {
                *known = TrackedNode::default();
            }
            let is_direct = report.node == from;
            if is_direct {
                known.ping = Some((message.sent_at, now));
                let round_trip = message.echo.and_then(|echo| now.0.checked_sub(echo));
                known.round_trip_micros = round_trip.or(known.round_trip_micros);
            }
            // A relayed copy must not renew a report, or that of a dead node would circulate for ever.
            if report.round > known.report.round
                || is_direct && now.since(known.received_at) >= silence::LINK_BROKEN
            {
                (known.report, known.received_at) = (report, now);
            }
        }
    }

    /// Ends a round with the judgement of all reporting nodes.
    pub(crate) fn conclude(
        &mut self,
        groups: impl FnOnce() -> Vec<Vec<NodeId>>,
        nodes: &Nodes,
        now: Instant,
    ) -> BTreeMap<NodeId, NodeVitals> {
        for (node, diagnosis) in judge(&self.reports(now), groups) {
            let tracked = self.tracked.entry(node).or_default();
            tracked.sickness.update(diagnosis.sickness);
            tracked.has_broken_link.update(diagnosis.has_broken_link);
        }
        let reports = self.reports(now);
        reports
            .keys()
            .map(|&node| (node, self.tracked[&node].vitals(&reports, nodes)))
            .collect_btree()
    }

    /// Records which nodes work. A node that keeps restarting within `stable_after` does not.
    pub(crate) fn track_progress(&mut self, nodes: &Nodes, stable_after: Duration, now: Instant) {
        self.progress.retain(|node, _| nodes.get(*node).is_some());
        for node in nodes.peer_ids().chain([nodes.id()]) {
            let unknown = LastProgress {
                at: now,
                lasting_at: now,
                stable_at: now,
                stable_boot: None,
                next_boot: None,
            };
            let progress = self.progress.entry(node).or_insert(unknown);
            if let Some(it) = self
                .tracked
                .get(&node)
                .filter(|it| now.since(it.received_at) < silence::LINK_BROKEN)
            {
                progress.record(&it.report, it.received_at, stable_after);
            }
        }
    }

    /// Returns when a node last worked, or `None` before a round has covered it.
    pub(crate) fn last_progress(&self, node: NodeId) -> Option<LastProgress> {
        self.progress.get(&node).copied()
    }

    fn reports(&self, now: Instant) -> Reports<'_> {
        let fresh =
            self.tracked.iter().filter(|(_, it)| now.since(it.received_at) < silence::LINK_BROKEN);
        fresh.map(|(node, it)| (*node, &it.report)).collect_btree()
    }
}

impl TrackedNode {
    fn vitals(&self, reports: &Reports<'_>, nodes: &Nodes) -> NodeVitals {
        let (report, sickness) = (&self.report, self.sickness.value);
        let unreachable: Vec<NodeId> =
            reports.values().filter(|it| !it.reaches(report)).map(|it| it.node).collect();
        let links = report.senders.iter().filter(|(peer, _)| !unreachable.contains(peer));
        let sync_micros = match (sickness, report.sync.median) {
            // The median is 0 until there are enough samples.
            (Some(Sickness::StalledDisk), _) | (_, 0) => report.sync.worst(),
            (_, median) => median,
        };
        NodeVitals {
            sickness,
            has_broken_link: self.has_broken_link.value,
            is_recovering: self.sickness.lower > 0,
            sync_time: Duration::from_micros(sync_micros),
            longest_pause: Duration::from_micros(report.pause_micros),
            round_trips: links
                .filter_map(|(&peer, &micros)| Some((peer, Duration::from_micros(micros?))))
                .collect_btree(),
            unreachable,
            readiness: nodes.get(report.node).map_or(Readiness::Starting, |it| it.readiness),
        }
    }
}

/// Returns whether a report is from a peer's known boot.
fn is_current(report: &HealthReport, nodes: &Nodes) -> bool {
    nodes.peer(report.node).is_some_and(|it| (it.incarnation, it.boot) == report.boot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_progress_but_a_crash_loop_and_a_hung_disk_are_not() {
        let at = |seconds: u64| Instant(seconds * 1_000_000);
        let mut progress = LastProgress {
            at: at(0),
            lasting_at: at(0),
            stable_at: at(0),
            stable_boot: None,
            next_boot: None,
        };
        // The time, the boot, its age, the age of a pending sync, a full disk, and the last progress.
        for (now, boot, uptime, pending, is_full, expected) in [
            (100, 1, 1, 0, false, 100),
            (200, 2, 1, 0, false, 200),
            (300, 3, 1, 0, false, 100),
            (310, 3, 11, 0, false, 310),
            (400, 3, 101, 50, false, 350),
            (500, 3, 201, 150, true, 500),
        ] {
            let mut report = HealthReport { round: 4 * uptime, is_full, ..HealthReport::default() };
            (report.boot.1, report.sync.pending) = (boot, at(pending).0);
            progress.record(&report, at(now), Duration::from_secs(10));
            assert_eq!(progress.lasting_at, at(expected), "at {now}");
        }
    }

    #[test]
    fn a_judgement_changes_only_after_a_streak() {
        let mut state = Hysteresis::default();
        assert!((0..40).all(|round| !state.update(round % 4 != 3)));
        assert_eq!((1..20).find(|_| state.update(true)), Some(4));
        assert!((0..36).all(|round| state.update(round % 12 == 11)));
        assert_eq!((1..20).find(|_| !state.update(false)), Some(12));
    }
}
