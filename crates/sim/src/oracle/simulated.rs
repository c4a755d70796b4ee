//! The oracle's backend for a simulated cluster.

use std::time::Duration;

use bytes::Bytes;
use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_routing::{RequestBody, Target};
use kontiki_shard::Op;
use kontiki_types::{ClientId as Session, LogTime, NodeId, SLOTS, Seq, Slot};

use super::backend::Backend;
use crate::guarantees::{GuaranteeClients, SETTLE_WITHIN};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::scenarios::RandomFaults;
use crate::store_cluster::{Call, ClientId, CompletedCall, StoreCluster};
use crate::swarm::session_write;

/// The injected faults. A majority of wrong wall clocks would legitimately expire keys.
const FAULTS: RandomFaults = RandomFaults { clocks: false, ..RandomFaults::all() };
/// The time that a cluster has to recover from its faults.
const RECOVERY_TIME: Duration = Duration::from_secs(7);
/// The length of [`SimulatedStore::administer`].
const ADMINISTRATION_TICKS: u32 = 500;

pub(super) struct SimulatedStore {
    cluster: StoreCluster,
    in_flight: Vec<ClientId>,
    /// The sequence number of the last request to the controller.
    controller_seq: u64,
}

impl SimulatedStore {
    pub(super) fn new(cluster: StoreCluster) -> Self {
        Self { cluster, in_flight: Vec::new(), controller_seq: 0 }
    }

    /// Changes rights and settings under faults, and checks that each reply means what it says. No
    /// episode may follow, since their keys are not the model's.
    pub(super) fn administer(&mut self, mut random: Random) -> Checked {
        const TICK: Duration = Duration::from_millis(20);
        let mut clients = GuaranteeClients::administrators(&mut self.cluster, random.fork());
        for _ in 0..ADMINISTRATION_TICKS {
            match random.below(100) {
                0..2 => FAULTS.inject(&mut self.cluster)?,
                2 => self.heal()?,
                3 => self.migrate(Slot::new(random.below(SLOTS.into()) as u16).unwrap_or_default()),
                _ => {}
            }
            clients.tick(&mut self.cluster)?;
            self.cluster.run(TICK)?;
        }
        self.heal()?;
        clients.stop();
        let end = self.cluster.now() + SETTLE_WITHIN;
        loop {
            self.cluster.run(50 * TICK)?;
            clients.tick(&mut self.cluster)?;
            match clients.check_settled(&self.cluster) {
                Err(_) if self.cluster.now() < end => {}
                result => return result,
            }
        }
    }
}

impl Backend for SimulatedStore {
    fn send(&mut self, requests: Vec<Vec<Bytes>>) -> Option<ClientId> {
        let nodes = self.cluster.running();
        let node = self.cluster.random().pick(&nodes).copied().unwrap_or(NodeId(1));
        let client = self.cluster.client(node);
        let sent = self.cluster.call(client, &Call::of(requests)).then_some(client);
        self.in_flight.extend(sent);
        sent
    }

    fn collect(&mut self, timeout: Duration) -> Result<Vec<CompletedCall>, Violation> {
        let (clients, end) = (std::mem::take(&mut self.in_flight), self.cluster.now() + timeout);
        self.cluster.run_until(end, |cluster| clients.iter().all(|&it| cluster.is_idle(it)))?;
        let calls = self.cluster.take_completed();
        for client in clients {
            self.cluster.reconnect(client, NodeId(1));
        }
        // The controller's responses.
        self.cluster.take_responses();
        Ok(calls)
    }

    fn idle(&mut self, time: Duration) -> Checked {
        self.cluster.run(time)
    }

    fn log_time(&self) -> LogTime {
        let nodes = self.cluster.running().into_iter();
        nodes.filter_map(|node| self.cluster.log_time_of(node)).max().unwrap_or_default()
    }

    fn migrate(&mut self, slot: Slot) {
        let Some(configuration) = self.cluster.configuration() else { return };
        let Some(leader) = self.cluster.leader_of(CONTROLLER) else { return };
        let groups = configuration.groups().map(|(group, _)| group);
        let others: Vec<_> = groups.filter(|&it| configuration.owner(slot) != Some(it)).collect();
        let Some(&target) = self.cluster.random().pick(&others) else { return };
        let op = Op::Plan { at: None, parts: vec![([slot].into_iter().collect(), target)] };
        let write = ownership::encode_command(&kontiki_shard::Call::Decide { op });
        let now = self.cluster.log_time_in(CONTROLLER, leader).unwrap_or_default();
        self.controller_seq += 1;
        let write = session_write(&write, Session::default(), Seq(self.controller_seq), now);
        self.cluster.request_to(Target::Group(CONTROLLER), leader, RequestBody::Write(write));
    }

    fn inject_faults(&mut self) -> Checked {
        FAULTS.inject(&mut self.cluster)?;
        FAULTS.inject(&mut self.cluster)
    }

    fn heal(&mut self) -> Checked {
        FAULTS.stop(&mut self.cluster)
    }

    fn recover(&mut self) -> Checked {
        self.cluster.run(RECOVERY_TIME)
    }

    fn simulated(&mut self) -> Option<&mut StoreCluster> {
        Some(&mut self.cluster)
    }
}
