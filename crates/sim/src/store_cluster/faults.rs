//! Node lifecycle and fault injection: crashes, restarts, and disk, clock and connection faults.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kontiki_apply::Event;
use kontiki_commands::{Access, Proposal};
use kontiki_driver::{Exit, Input, ShutdownPhase};
use kontiki_replica::EventSetting;
use kontiki_storage::engine::MemoryEngine;
use kontiki_types::{ClusterVersion, GroupId, Incarnation, Instant, NodeId, Slot};
use kontiki_wal::disk::{Crash, SimDisk};

use super::node::NodeOutput;
use super::{GROUP, Node, StoreCluster, startup};
use crate::invariants::{Checked, Violation};
use crate::random::Random;

impl Node {
    pub(super) fn new(
        (incarnation, max_version): (Incarnation, ClusterVersion),
        disk: SimDisk,
    ) -> Self {
        Self {
            incarnation,
            max_version,
            cluster_version: max_version,
            disk,
            is_disk_shrunk: false,
            copied_bytes: 0,
            engine: Some(MemoryEngine::new()),
            running: None,
            generation: 0,
            paused_until: Instant(0),
            clients_cut_until: Instant(0),
            clogged_until: Instant(0),
            clock: super::NodeClock::default(),
            is_excused: false,
            lost_states: BTreeSet::new(),
            log_keep_bytes: None,
            events: EventSetting::default(),
            message_counts: Vec::new(),
            disturbed_at: None,
            has_crashed: false,
            skipped_at: None,
            led_groups: BTreeSet::new(),
        }
    }

    /// Returns the cluster version of the node's directory, as known to its peers.
    pub(super) fn cluster_version(&self) -> ClusterVersion {
        self.running
            .as_ref()
            .map_or(self.cluster_version, |running| running.core().me().cluster_version)
    }
}

impl StoreCluster {
    /// Sets a node's wall clock offset, in milliseconds.
    pub fn set_wall_clock(&mut self, node: NodeId, offset_ms: i64) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.clock.set_wall(offset_ms);
        }
    }

    /// Sets a node's clock drift, in parts per million. Positive is fast.
    pub fn drift(&mut self, node: NodeId, ppm: i32) {
        let now = self.now;
        if let Some(node) = self.nodes.get_mut(&node) {
            node.clock.drift(now, ppm);
        }
    }

    /// Pauses a node for `time`.
    pub fn pause(&mut self, node: NodeId, time: Duration) {
        let until = self.now + time;
        if let Some(node) = self.nodes.get_mut(&node) {
            node.paused_until = until;
        }
    }

    /// Holds back all traffic between a node and its clients for `time`.
    pub fn cut_clients(&mut self, node: NodeId, time: Duration) {
        let until = self.now + time;
        if let Some(node) = self.nodes.get_mut(&node) {
            node.clients_cut_until = until;
        }
    }

    /// Holds back all peer traffic to and from a node for `time`, then delivers it in a burst.
    pub fn clog(&mut self, node: NodeId, time: Duration) {
        let until = self.now + time;
        if let Some(node) = self.nodes.get_mut(&node) {
            node.clogged_until = until;
        }
    }

    /// Makes the next sync of a node's log take `time`.
    pub fn stall_disk(&mut self, node: NodeId, time: Duration) {
        if let Some(running) = self.nodes.get_mut(&node).and_then(|node| node.running.as_mut()) {
            running.log.stall(time);
        }
    }

    /// Delays every sync of a node's log, and sets whether its disk is full, until it restarts.
    pub(crate) fn degrade_disk(&mut self, node: NodeId, delay: Duration, is_full: bool) {
        self.with_node(node, |node| (node.log.delay, node.log.is_full) = (delay, is_full));
    }

    /// Turns off the detection of sick nodes, before the cluster has run.
    #[cfg(test)]
    pub(crate) fn disable_health_checks(&mut self) {
        self.checks_health = false;
        self.running()
            .into_iter()
            .for_each(|id| self.with_node(id, |node| node.checks_health = false));
    }

    /// Returns whether a node has a log write queued or in flight.
    pub fn is_log_busy(&self, node: NodeId) -> bool {
        self.nodes[&node].running.as_ref().is_some_and(|running| running.log.is_busy())
    }

    /// Returns whether a node's log has pending writes or an unsealed last batch.
    pub fn is_writing(&self, node: NodeId) -> bool {
        self.nodes[&node]
            .running
            .as_ref()
            .is_some_and(|running| running.log.is_busy() || running.log.unsealed().is_some())
    }

    /// Sets whether a node may exit or fail to start, because its disk was tampered with.
    pub fn excuse(&mut self, node: NodeId, excused: bool) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.is_excused = excused;
        }
    }

    /// Returns whether a node may exit without violating a property.
    pub fn is_excused(&self, node: NodeId) -> bool {
        self.nodes[&node].is_excused
    }

    /// Cuts a node's power, or with [`Crash::Kill`] kills its process. The node stays down, and its
    /// clients lose their connections.
    pub fn crash(&mut self, id: NodeId, crash: Crash) {
        self.log_trace(|| match crash {
            Crash::KeepAll => format!("n{id} shut down"),
            Crash::Kill(_) => format!("n{id} was killed"),
            Crash::LoseAll | Crash::Seed(_) => format!("n{id} lost power"),
        });
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.generation += 1;
        node.cluster_version = node.cluster_version();
        let was_running = node.running.is_some();
        let is_graceful =
            node.running.as_ref().is_some_and(|it| it.shutdown == ShutdownPhase::Done);
        if let Some(mut running) = node.running.take() {
            node.has_crashed = !is_graceful;
            // The counts are not synced.
            let survives = matches!(crash, Crash::KeepAll | Crash::Kill(_));
            node.message_counts =
                running.message_counts.take().filter(|_| survives).unwrap_or_default();
            let disk = node.disk.clone();
            let (engine, outputs) = running.lose_power(&disk, &mut self.random);
            node.engine = Some(engine);
            // These entries may survive in the state, and perhaps no other replica has applied them.
            for output in outputs {
                if let NodeOutput::Applied { group, entry: (entry, Some(payload)), .. } = output
                    && let Some(version) = Proposal::raises_to(&payload)
                {
                    self.checks
                        .entry(group)
                        .or_default()
                        .cluster_version
                        .raises(entry.index, version);
                }
            }
        }
        node.disk = node.disk.crash(crash);
        node.paused_until = Instant(0);
        for checks in self.checks.values_mut() {
            checks.on_stop(id);
        }
        let lost: Vec<_> = self
            .connections
            .range((id, 0)..=(id, u64::MAX))
            .map(|(&key, &client_id)| (key, client_id))
            .collect();
        for (key, client) in lost {
            self.connections.remove(&key);
            self.connection_lost(client);
        }
        self.fail_sessions(id);
        if was_running && !is_graceful {
            self.last_crash = Some(self.now);
            self.nodes.values_mut().for_each(|node| node.disturbed_at = Some(self.now));
        }
        // Peers notice a power loss only by its silence.
        if was_running && matches!(crash, Crash::KeepAll | Crash::Kill(_)) {
            self.report_connection(id, false);
        }
    }

    /// Starts a node's graceful shutdown.
    pub(crate) fn shut_down(&mut self, id: NodeId) {
        self.with_node(id, |node| node.input(Input::Shutdown));
    }

    /// Handles the end of a node's event loop. An error is a violation unless the node is excused.
    pub(super) fn on_exit(&mut self, id: NodeId, exit: Exit) {
        let error = match exit {
            Exit::Stopped { counts, .. } => {
                self.save_peers(id);
                self.crash(id, Crash::KeepAll);
                return self
                    .nodes
                    .get_mut(&id)
                    .into_iter()
                    .for_each(|it| it.message_counts.clone_from(&counts));
            }
            Exit::Stale(proof) => return self.on_stale(id, &proof),
            Exit::Failed(error) => error,
            exit => format!("{exit:?}"),
        };
        self.log_trace(|| format!("n{id} exited: {error}"));
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.running.is_some()) else {
            return;
        };
        if !node.is_excused {
            let message = format!("{id} exits: {error}");
            return self.check(Err(Violation::new("A node keeps running", message)));
        }
        let seed = self.random.number();
        self.crash(id, Crash::Kill(seed));
        self.exited.push((id, error));
    }

    /// Starts a node, unless it is running.
    ///
    /// # Errors
    /// The node refuses to start.
    pub fn start(&mut self, id: NodeId) -> Result<(), String> {
        if self.nodes.get(&id).ok_or_else(|| format!("there is no {id}"))?.running.is_some() {
            return Ok(());
        }
        let (opened, seed) = (self.open_node(id), self.random.number());
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let running = opened.map_err(|error| {
            // The process exits, which releases its files and locks.
            node.disk = node.disk.crash(Crash::Kill(seed));
            format!("{id} cannot start: {error}")
        })?;
        let is_restart = node.generation > 0;
        (node.engine, node.running, node.message_counts) = (None, Some(running), Vec::new());
        if is_restart {
            // Only now can the peers find out that they have missed messages of the last boot.
            self.nodes.values_mut().for_each(|node| node.disturbed_at = Some(self.now));
            self.report_connection(id, true);
        }
        self.log_trace(|| format!("n{id} started"));
        self.process_outputs(id);
        Ok(())
    }

    /// Restarts a node with its own `log_keep_bytes`.
    pub(crate) fn restart_with_log_retention(&mut self, id: NodeId, bytes: u64) -> Checked {
        self.crash(id, Crash::KeepAll);
        self.nodes.get_mut(&id).into_iter().for_each(|node| node.log_keep_bytes = Some(bytes));
        self.start(id).map_err(|error| Violation::new("A node starts", error))
    }

    /// Sets the capacity of all present and future disks, which logs, states and snapshots use up.
    pub(crate) fn set_disk_capacity(&mut self, bytes: u64) {
        self.disk_capacity = bytes;
        self.nodes.values().for_each(|node| node.disk.set_capacity(bytes));
    }

    /// Shrinks a node's disk, as if another program had taken all but `bytes` of its free space.
    pub(crate) fn set_free_space(&mut self, node: NodeId, bytes: u64) {
        // A real node holds a reserve for its uncommitted changes, which a simulated one does not.
        self.with_node(node, |node| {
            node.stage.commit_all();
            node.log.charge_states(|| node.stage.stage.engine().stored_bytes());
        });
        self.disk(node).set_capacity(self.disk(node).usage().0 + bytes);
        self.nodes.get_mut(&node).into_iter().for_each(|node| node.is_disk_shrunk = true);
    }

    /// Returns whether a node's disk has less free space than its log demands.
    pub(crate) fn is_disk_full(&self, node: NodeId) -> bool {
        let (used, capacity) = self.disk(node).usage();
        capacity.saturating_sub(used) < self.config.segment_bytes
    }

    pub(crate) fn disk_capacity(&self) -> u64 {
        self.disk_capacity
    }

    /// Lets background jobs take up to `max`. One beyond an election timeout counts as a fault.
    pub(crate) fn set_job_time_max(&mut self, max: Duration) {
        self.job_times.max = max;
        let running = self.nodes.values_mut().filter_map(|node| node.running.as_mut());
        running.for_each(|node| node.job_times = self.job_times);
    }

    /// Returns the end of the last job that counts as a fault.
    pub(crate) fn slow_jobs_end(&self) -> Instant {
        self.slow_jobs_end
    }

    /// Commits all states, so that [`StoreCluster::state_bytes`] includes every applied entry.
    pub fn commit_states(&mut self) {
        let running = self.nodes.values_mut().filter_map(|node| node.running.as_mut());
        running.for_each(|node| node.stage.commit_all());
    }

    /// Silently corrupts a key's row in a running node's replica of `group`.
    ///
    /// # Errors
    /// The node is down, or the key does not exist.
    pub fn corrupt_row(&mut self, id: NodeId, group: GroupId, key: &[u8]) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).and_then(|node| node.running.as_mut());
        node.ok_or("the node is down")?.stage.corrupt_row(group, key)
    }

    /// Corrupts a stopped node's stored state of a group. Returns whether it had any.
    pub fn damage_state(&mut self, id: NodeId, group: GroupId) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let is_damaged = node.engine.as_mut().is_some_and(|engine| engine.damage(group));
        if is_damaged {
            node.lost_states.insert(group);
        }
        is_damaged
    }

    /// Makes the next `calls` accesses to a stopped node's state files fail when it restarts.
    pub fn fail_state_accesses(&mut self, id: NodeId, calls: u32) {
        if let Some(engine) = self.nodes.get(&id).and_then(|node| node.engine.as_ref()) {
            engine.inject_failures(calls);
        }
    }

    /// Returns whether any replica's state is corrupt or lost.
    pub fn has_lost_states(&self) -> bool {
        self.nodes.values().any(|node| !node.lost_states.is_empty())
    }

    /// Sets whether a node assumes that reads block on the disk, and so forwards them to leaders.
    pub(crate) fn set_reads_slow(&mut self, node: NodeId, slow: bool) {
        self.with_node(node, |node| node.reads_are_slow = slow);
    }

    /// Makes the leader of the key's group evict it, as if `maxmemory` had chosen it.
    pub(crate) fn evict(&mut self, key: &[u8]) {
        let owner = self.configuration().and_then(|it| it.owner(Slot::of(key)));
        let group = owner.unwrap_or(GROUP);
        let Some(leader) = self.leader_of(group) else { return };
        let Some(machine) = self.machine(group, leader) else { return };
        let mut victims = Vec::new();
        let mut choose = |state: &dyn Access, _| {
            victims.push((Bytes::copy_from_slice(key), state.version(key)));
        };
        if machine.inspect(&mut choose).is_ok() {
            self.with_node(leader, |node| {
                node.input(Input::Event(Event::Victims { group, victims, is_exhausted: false }))
            });
        }
    }

    /// Sets the highest cluster version that the node supports from its next start on.
    pub fn set_version(&mut self, id: NodeId, max_version: ClusterVersion) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.max_version = max_version;
        }
    }

    /// Replaces a stopped node's disk with an empty one.
    pub fn wipe(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.disk = SimDisk::new();
        node.disk.set_capacity(self.disk_capacity);
        node.engine = Some(MemoryEngine::new());
        node.lost_states.clear();
    }

    /// Forces the node's next start to scan its whole log, and thus detect any corruption.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn read_all_at_start(&mut self, id: NodeId) -> Result<(), String> {
        self.nodes.get(&id).map_or(Ok(()), |node| startup::remove_indexes(&node.disk))
    }

    /// Formats an empty disk, for a node that joins the cluster.
    ///
    /// # Errors
    /// The disk is not empty, or a disk operation fails.
    pub fn format(&mut self, id: NodeId) -> Result<(), String> {
        let incarnation = Incarnation(self.random.number());
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        startup::format(&node.disk, id, incarnation, node.max_version, &[])?;
        (node.incarnation, node.cluster_version) = (incarnation, node.max_version);
        node.is_excused = false;
        Ok(())
    }

    /// Swaps the disks of two stopped nodes.
    pub fn swap_disks(&mut self, a: NodeId, b: NodeId) {
        let Some(mut first) = self.nodes.remove(&a) else { return };
        if let Some(second) = self.nodes.get_mut(&b) {
            std::mem::swap(&mut first.disk, &mut second.disk);
            std::mem::swap(&mut first.engine, &mut second.engine);
            std::mem::swap(&mut first.lost_states, &mut second.lost_states);
            std::mem::swap(&mut first.cluster_version, &mut second.cluster_version);
        }
        self.nodes.insert(a, first);
    }

    /// Returns the sizes that must stay bounded at a running node: log segment bytes, queued inputs
    /// and connections.
    pub fn sizes(&self, node: NodeId) -> Option<(u64, usize, usize)> {
        Some(self.nodes[&node].running.as_ref()?.sizes())
    }

    /// Forks a generator for one fault, so that omitting the fault does not affect the others.
    pub fn fork_random(&mut self) -> Random {
        self.random.fork()
    }
}
