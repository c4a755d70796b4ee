//! The suites' generic test: rounds of concurrent reads and writes under faults.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_types::{CollectBTree, Instant};
use kontiki_values::Reply;

use super::recorder::HistoryRecorder;
use super::{Clerk, Done, Event, SMALL_LOG, Service, compacting, config};
use crate::invariants::{Checked, Violation};
use crate::labs::fails;

/// The parameters of a generic test.
#[derive(Clone, Copy, Debug)]
pub(in crate::labs) struct Generic {
    pub(in crate::labs) clerks: usize,
    pub(in crate::labs) nodes: u64,
    /// Whether messages are dropped, duplicated and delayed, both between nodes and for clerks.
    pub(in crate::labs) unreliable: bool,
    /// Whether all nodes crash for a second at the end of each round.
    pub(in crate::labs) crash: bool,
    /// Whether the nodes are randomly split into two partitions about once a second.
    pub(in crate::labs) partitions: bool,
    /// Whether the log is compacted above [`SMALL_LOG`]. Otherwise it must never be compacted.
    pub(in crate::labs) snapshots: bool,
    /// Whether clerks access all keys instead of only their own.
    pub(in crate::labs) random_keys: bool,
}

impl Generic {
    /// Creates a test without faults.
    pub(in crate::labs) const fn new(clerks: usize, nodes: u64) -> Self {
        Self {
            clerks,
            nodes,
            unreliable: false,
            crash: false,
            partitions: false,
            snapshots: false,
            random_keys: false,
        }
    }

    pub(in crate::labs) const fn unreliable(self) -> Self {
        Self { unreliable: true, ..self }
    }

    pub(in crate::labs) const fn crash(self) -> Self {
        Self { crash: true, ..self }
    }

    pub(in crate::labs) const fn partitions(self) -> Self {
        Self { partitions: true, ..self }
    }

    pub(in crate::labs) const fn snapshots(self) -> Self {
        Self { snapshots: true, ..self }
    }

    pub(in crate::labs) const fn random_keys(self) -> Self {
        Self { random_keys: true, ..self }
    }

    /// Runs three rounds of 5 s, then checks the history for linearizability.
    pub(in crate::labs) fn run(self, seed: u64) -> Checked {
        let config =
            if self.snapshots { compacting(self.nodes, SMALL_LOG) } else { config(self.nodes) };
        let mut service = Service::new(config, seed);
        service.leader()?;
        if self.unreliable {
            service.make_unreliable();
        }
        let mut load = Load::new(self, &mut service)?;
        for _ in 0..ROUNDS {
            load.round(&mut service)?;
            load.check_values(&mut service)?;
            self.check_logs(&mut service)?;
        }
        load.recorder.verify()
    }

    fn check_logs(self, service: &mut Service) -> Checked {
        service.settle()?;
        for node in service.cluster.node_ids() {
            let Some(status) = service.cluster.status(node) else {
                return fails(format!("{node} has no replica"));
            };
            let log = status.raft.log_bytes;
            if self.snapshots {
                demand!(log <= 8 * SMALL_LOG, "the log of {node} has {log} bytes");
            } else {
                demand_eq!(status.raft.first.0, 1, "the first entry of a log that is kept");
                demand_eq!(service.cluster.snapshots(node), (0, 0), "the number of snapshots");
            }
        }
        Ok(())
    }
}

struct Load {
    generic: Generic,
    clerks: Vec<Clerk>,
    /// The expected value of each clerk's own key.
    values: Vec<String>,
    written: u64,
    recorder: HistoryRecorder,
    end: Instant,
}

impl Load {
    fn new(generic: Generic, service: &mut Service) -> Result<Self, Violation> {
        let clerks: Vec<Clerk> = (0..generic.clerks).map(|_| service.clerk()).collect();
        let mut load = Self {
            generic,
            values: vec![String::new(); clerks.len()],
            clerks,
            written: 0,
            recorder: HistoryRecorder::default(),
            end: Instant(0),
        };
        for index in 0..load.clerks.len() {
            let key = index.to_string();
            service.send(load.clerks[index], &[b"SET", key.as_bytes(), b""])?;
            let done = service.wait_for_reply(load.clerks[index])?;
            load.recorder.record(&done);
        }
        Ok(load)
    }

    /// Runs the clerks for 5 s, then waits for their outstanding replies.
    fn round(&mut self, service: &mut Service) -> Checked {
        let now = service.cluster.now();
        self.end = now + ROUND;
        for index in 0..self.clerks.len() {
            self.schedule_next(service, index);
        }
        if self.generic.partitions {
            service.set_timer(Duration::ZERO, PARTITION);
        }
        let crash_at = if self.generic.crash { Duration::from_millis(4500) } else { ROUND };
        self.run_until(service, now + crash_at)?;
        if self.generic.crash {
            service.crash_all();
            self.run_until(service, service.cluster.now() + Duration::from_secs(1))?;
            service.start_all()?;
        }
        service.cluster.network().heal();
        let limit = service.cluster.now() + Duration::from_secs(60);
        self.run_until(service, service.cluster.now().max(self.end) + Duration::from_millis(100))?;
        while self.clerks.iter().any(|&clerk| service.is_busy(clerk)) {
            demand!(service.cluster.now() < limit, "a clerk has no reply after a minute");
            self.run_until(service, service.cluster.now() + Duration::from_millis(50))?;
        }
        Ok(())
    }

    fn run_until(&mut self, service: &mut Service, time: Instant) -> Checked {
        while let Some(event) = service.next_event(time)? {
            match event {
                Event::Done(done) => self.on_reply(service, &done)?,
                Event::Wake(PARTITION) if service.cluster.now() < self.end => {
                    let mut sides = [Vec::new(), Vec::new()];
                    for node in service.cluster.node_ids() {
                        sides[service.cluster.random().below(2) as usize].push(node);
                    }
                    service.cluster.network().partition(&sides);
                    let pause = service.cluster.random().between(1000, 1200);
                    service.set_timer(Duration::from_millis(pause), PARTITION);
                }
                Event::Wake(PARTITION) => {}
                // A clerk that was busy at the end of the last round may have two timers.
                Event::Wake(index)
                    if service.cluster.now() < self.end
                        && !service.is_busy(self.clerks[index as usize]) =>
                {
                    self.send_request(service, index as usize)?;
                }
                Event::Wake(_) => {}
            }
        }
        Ok(())
    }

    fn schedule_next(&self, service: &mut Service, index: usize) {
        let pause = service.cluster.random().between(2, 20);
        service.set_timer(Duration::from_millis(pause), index as u64);
    }

    fn send_request(&mut self, service: &mut Service, index: usize) -> Checked {
        let random = service.cluster.random();
        let (key, action) = if self.generic.random_keys {
            (random.below(self.clerks.len() as u64) as usize, random.below(1000))
        } else {
            // A clerk behind a partition gets few turns, so its first one writes.
            (index, if random.chance(500) || self.values[index].is_empty() { 0 } else { 999 })
        };
        self.written += 1;
        let key = key.to_string();
        let value = format!("x {index} {} y", self.written);
        let words: &[&[u8]] = match action {
            0..500 => &[b"APPEND", key.as_bytes(), value.as_bytes()],
            // 5% of the operations are puts, and the remainder gets.
            500..550 => &[b"SET", key.as_bytes(), value.as_bytes()],
            _ => &[b"GET", key.as_bytes()],
        };
        if action < 500 && !self.generic.random_keys {
            self.values[index].push_str(&value);
        }
        service.send(self.clerks[index], words)
    }

    fn on_reply(&mut self, service: &mut Service, done: &Done) -> Checked {
        self.recorder.record(done);
        let Some(index) = self.clerks.iter().position(|&clerk| clerk == done.clerk) else {
            return Ok(());
        };
        if !self.generic.random_keys
            && let Reply::Bulk(value) = &done.reply
        {
            self.check_value(index, value)?;
        }
        self.schedule_next(service, index);
        Ok(())
    }

    fn check_value(&self, index: usize, value: &[u8]) -> Checked {
        let expected = self.values[index].as_bytes();
        let common_prefix = value.iter().zip(expected).take_while(|(a, b)| a == b).count();
        let rest = |bytes: &[u8]| {
            String::from_utf8_lossy(&bytes[common_prefix..]).chars().take(40).collect::<String>()
        };
        demand!(
            value == expected,
            "after {common_prefix} bytes the key of clerk {index} continues with {:?}, instead \
             of {:?}",
            rest(value),
            rest(expected)
        );
        Ok(())
    }

    /// Reads every key, and checks that each append appears once and in order.
    fn check_values(&mut self, service: &mut Service) -> Checked {
        let reader = service.clerk();
        for index in 0..self.clerks.len() {
            let key = index.to_string();
            service.send(reader, &[b"GET", key.as_bytes()])?;
            let done = service.wait_for_reply(reader)?;
            self.recorder.record(&done);
            if let (false, Reply::Bulk(value)) = (self.generic.random_keys, &done.reply) {
                self.check_value(index, value)?;
            }
        }
        let counts: BTreeMap<_, _> =
            self.values.iter().map(|value| value.matches('x').count()).enumerate().collect_btree();
        let idle = counts.iter().find(|&(_, &count)| count == 0 && !self.generic.random_keys);
        demand!(idle.is_none(), "a clerk has written nothing: {idle:?}");
        Ok(())
    }
}

const ROUNDS: u32 = 3;
const ROUND: Duration = Duration::from_secs(5);
/// The timer id for repartitioning. A clerk's timer id is its number.
const PARTITION: u64 = 1 << 20;
