//! A simulated network with delay, loss, duplication, reordering, corruption and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_types::{Instant, NodeId};

use crate::random::Random;

/// A network's delays and fault rates.
#[derive(Clone, Debug)]
pub struct Quality {
    /// The minimum message delay.
    pub delay_min: Duration,
    /// The maximum message delay. Messages sent less than `delay_max - delay_min` apart may be
    /// reordered.
    pub delay_max: Duration,
    /// The loss rate, per thousand messages.
    pub lost: u64,
    /// The duplication rate, per thousand messages. Each copy has its own delay.
    pub doubled: u64,
    /// The rate of long delays (200 ms to 2.2 s), per thousand *responses*.
    pub late_answers: u64,
    /// The rate of corruption or truncation, per thousand messages.
    pub corrupted: u64,
}

impl Quality {
    /// Returns a reliable LAN, with delays of 0.1 to 0.5 ms.
    pub const fn good() -> Self {
        Self {
            delay_min: Duration::from_micros(100),
            delay_max: Duration::from_micros(500),
            lost: 0,
            doubled: 0,
            late_answers: 0,
            corrupted: 0,
        }
    }

    /// Returns a network with delays of up to 26 ms, 10% loss and 2% duplication.
    pub const fn unreliable() -> Self {
        Self {
            delay_min: Duration::ZERO,
            delay_max: Duration::from_millis(26),
            lost: 100,
            doubled: 20,
            late_answers: 0,
            corrupted: 0,
        }
    }

    /// Returns an unreliable network that also delays two thirds of the responses by up to 2.2 s.
    pub const fn long_reordering() -> Self {
        Self { late_answers: 667, ..Self::unreliable() }
    }

    fn delays(&self) -> (u64, u64) {
        (self.delay_min.as_micros() as u64, self.delay_max.as_micros() as u64)
    }
}

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A request.
    Request,
    /// A response to a request.
    Answer,
}

/// Cumulative traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Requests sent, including lost ones.
    pub requests: u64,
    /// Responses sent.
    pub answers: u64,
    /// Bytes sent in requests and responses.
    pub bytes: u64,
    /// Messages dropped, randomly or by a partition.
    pub lost: u64,
}

/// The arrival times of a message's copies.
#[derive(Clone, Copy, Debug)]
pub struct Arrivals([Option<Instant>; 2]);

impl Iterator for Arrivals {
    type Item = Instant;

    fn next(&mut self) -> Option<Instant> {
        self.0[0].take().or_else(|| self.0[1].take())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.0.iter().flatten().count();
        (left, Some(left))
    }
}

impl ExactSizeIterator for Arrivals {}

/// The network between the nodes of a cluster.
#[derive(Debug)]
pub struct Network {
    quality: Quality,
    /// The delay range of `quality`, in microseconds.
    delays: (u64, u64),
    /// The directed links that drop all messages.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The directed links with an extra delay.
    slow: Vec<((NodeId, NodeId), Duration)>,
    /// The bytes per second of each directed link, or 0 for no limit.
    bandwidth: u64,
    /// Whether a link without a fault keeps its messages in order, like a TCP connection.
    is_ordered: bool,
    links: BTreeMap<(NodeId, NodeId), Link>,
    random: Random,
    traffic: Traffic,
}

#[derive(Debug, Default)]
struct Link {
    /// The time at which the last message has left.
    idle_at: Instant,
    /// The latest arrival of any message.
    last_arrival: Instant,
    /// Whether the last message was lost or overtook another, or may be corrupt.
    is_disturbed: bool,
}

impl Network {
    /// Creates a network without partitions.
    pub fn new(quality: Quality, random: Random) -> Self {
        let (cut, slow) = (BTreeSet::new(), Vec::new());
        let delays = quality.delays();
        Self {
            quality,
            delays,
            cut,
            slow,
            bandwidth: 0,
            is_ordered: false,
            links: BTreeMap::new(),
            random,
            traffic: Traffic::default(),
        }
    }

    /// Changes the delays and fault rates.
    pub fn set_quality(&mut self, quality: Quality) {
        self.delays = quality.delays();
        self.quality = quality;
    }

    pub(crate) fn bandwidth(&self) -> u64 {
        self.bandwidth
    }

    /// Limits each directed link to `bytes_per_second`.
    pub(crate) fn set_bandwidth(&mut self, bytes_per_second: u64) {
        self.bandwidth = bytes_per_second;
    }

    /// Reorders messages only while the delays vary by more than those of a good network.
    pub(crate) fn keep_order(&mut self) {
        self.is_ordered = true;
    }

    /// Returns whether the last message on a link arrives intact, and after all earlier ones.
    pub(crate) fn is_in_order(&self, from: NodeId, to: NodeId) -> bool {
        self.links.get(&(from, to)).is_none_or(|link| !link.is_disturbed)
    }

    /// Returns the traffic counters.
    pub fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Cuts the link from `from` to `to`. The reverse direction is unaffected.
    pub fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    /// Cuts the link between two nodes in both directions.
    pub fn cut(&mut self, a: NodeId, b: NodeId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Partitions the network into `sides`, replacing all earlier cuts.
    pub fn partition(&mut self, sides: &[Vec<NodeId>]) {
        self.cut.clear();
        for (index, side) in sides.iter().enumerate() {
            for other in sides.iter().skip(index + 1) {
                for (&a, &b) in side.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
                    self.cut(a, b);
                }
            }
        }
    }

    /// Restores all cut and slow links.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.slow.clear();
    }

    /// Adds a delay of between `extra_delay / 4` and `extra_delay` to messages from `from` to `to`.
    /// The reverse direction is unaffected.
    pub fn slow_one_way(&mut self, from: NodeId, to: NodeId, extra_delay: Duration) {
        self.slow.push(((from, to), extra_delay));
    }

    /// Returns whether the link from `from` to `to` is up.
    pub fn passes(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.is_empty() || !self.cut.contains(&(from, to))
    }

    /// Sends a message at `now`, and returns the arrival times of its zero, one or two copies.
    pub fn send(
        &mut self,
        now: Instant,
        from: NodeId,
        to: NodeId,
        kind: Kind,
        bytes: usize,
    ) -> Arrivals {
        match kind {
            Kind::Request => self.traffic.requests += 1,
            Kind::Answer => self.traffic.answers += 1,
        }
        self.traffic.bytes += bytes as u64;
        if !self.passes(from, to) || self.random.chance(self.quality.lost) {
            self.traffic.lost += 1;
            if self.bandwidth > 0 {
                self.links.entry((from, to)).or_default().is_disturbed = true;
            }
            return Arrivals([None, None]);
        }
        let slow = self.slow.iter().find(|(pair, _)| *pair == (from, to));
        let extra_delay = slow.map_or(Duration::ZERO, |&(_, extra_delay)| {
            self.random.time(extra_delay / 4, extra_delay)
        });
        let is_duplicated = self.random.chance(self.quality.doubled);
        let second = is_duplicated.then(|| self.delay(kind));
        let delay = self.delay(kind);
        let arrival = |leaves: Instant, delay: u64| Instant((leaves + extra_delay).0 + delay);
        if self.bandwidth == 0 {
            return Arrivals([second, Some(delay)].map(|delay| Some(arrival(now, delay?))));
        }
        let link = self.links.entry((from, to)).or_default();
        link.idle_at = Instant(link.idle_at.max(now).0 + bytes as u64 * 1_000_000 / self.bandwidth);
        let mut first = arrival(link.idle_at, delay);
        if self.is_ordered && self.quality.delay_max <= Quality::good().delay_max {
            first = first.max(link.last_arrival);
        }
        link.is_disturbed =
            first < link.last_arrival || is_duplicated || self.quality.corrupted > 0;
        link.last_arrival = link.last_arrival.max(first);
        Arrivals([second.map(|delay| arrival(link.idle_at, delay)), Some(first)])
    }

    /// Decides whether to corrupt the current message. If so, returns the generator to corrupt it
    /// with.
    pub fn corrupts(&mut self) -> Option<&mut Random> {
        self.random.chance(self.quality.corrupted).then_some(&mut self.random)
    }

    /// Draws a message delay, in microseconds.
    fn delay(&mut self, kind: Kind) -> u64 {
        if kind == Kind::Answer && self.random.chance(self.quality.late_answers) {
            return LATE_MIN + self.random.between(0, LATE_RANGE);
        }
        let (min, max) = self.delays;
        self.random.between(min, max)
    }
}

const LATE_MIN: u64 = 200_000;
const LATE_RANGE: u64 = 2_000_000;
