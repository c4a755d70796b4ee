//! The calls between nodes that a real node makes over gRPC, and the events of its transport.

use std::error::Error;
use std::time::Duration;

use kontiki_apply::{LostReplica, SpaceBudget};
use kontiki_driver::metadata::EXCHANGE_TIMEOUT;
use kontiki_driver::{Input, ShutdownPhase};
use kontiki_net::PeerEvent;
use kontiki_net::proto::NodeProfile;
use kontiki_raft::SnapshotMeta;
use kontiki_types::NodeId;

use super::job_times::JobFrequency;
use super::{Event, StoreCluster, startup};

/// The time of a call's round trip, without faults.
const ROUND_TRIP: Duration = Duration::from_millis(1);

/// The chunk size for copying a snapshot.
const CHUNK_BYTES: usize = 64 << 10;

impl StoreCluster {
    /// Passes an input to a node after `delay`, unless it stops meanwhile.
    pub(super) fn input_later(&mut self, node: NodeId, delay: Duration, input: Input) {
        let (generation, input) = (self.nodes[&node].generation, Box::new(input));
        self.schedule.add(self.now + delay, Event::Input { node, generation, input });
    }

    /// Reports to the peers that can see it that a node's process has started or ended.
    pub(super) fn report_connection(&mut self, node: NodeId, is_connected: bool) {
        for peer in self.running() {
            if peer != node && (is_connected || self.network.passes(node, peer)) {
                let event = match is_connected {
                    true => PeerEvent::Connected(node),
                    false => PeerEvent::Disconnected(node, String::new()),
                };
                self.input_later(peer, ROUND_TRIP, Input::Peer(event));
            }
        }
    }

    /// Returns whether a call from one node to another gets no response, not even a refusal.
    fn call_hangs(&self, from: NodeId, to: NodeId) -> bool {
        let is_clogged = |id| self.nodes.get(&id).is_none_or(|node| node.clogged_until > self.now);
        !(self.network.passes(from, to) && self.network.passes(to, from))
            || is_clogged(from)
            || is_clogged(to)
            || self.pause_end(to).is_some()
    }

    pub(super) fn exchange_profiles(&mut self, from: NodeId, to: NodeId, ticket: u64) {
        let profile_of = |id| {
            let node =
                self.node(id).filter(|it| id == from || it.shutdown == ShutdownPhase::Running);
            Some::<NodeProfile>(node?.host.published.metadata.borrow().own.clone())
        };
        let (own, is_up) = (profile_of(from), profile_of(to).is_some());
        let (mut delay, mut profile) = (ROUND_TRIP, None);
        if self.call_hangs(from, to) {
            delay = EXCHANGE_TIMEOUT;
        } else if let Some(own) = own.filter(|_| is_up) {
            self.with_node(to, |node| {
                node.host.modify_metadata(|view| view.merge(&own));
                profile = Some(Box::new(node.host.published.metadata.borrow().own.clone()));
                if node.host.published.has_new_metadata.get() {
                    node.wake();
                }
            });
        }
        self.input_later(from, delay, Input::Exchanged { ticket, profile });
    }

    /// Copies a peer's latest snapshot, or has the peer build one that the replica can use.
    pub(super) fn fetch_state(&mut self, to: NodeId, peer: NodeId, lost: Box<LostReplica>) {
        let (group, mut result) = (lost.group, Err("unreachable".to_owned()));
        if !self.call_hangs(to, peer) && self.is_running(peer) {
            match self.copy_snapshot(peer, to, &lost) {
                Ok(Some(meta)) => {
                    self.log_trace(|| {
                        format!("g{group} n{to} fetched the state at {} from n{peer}", meta.id)
                    });
                    result = Ok(Box::new(meta));
                }
                Ok(None) => self.with_node(peer, |node| node.input(Input::BuildSnapshot { group })),
                Err(error) => result = Err(error.to_string()),
            }
        }
        let delay = ROUND_TRIP + self.job_times.draw(JobFrequency::PerChunk, &mut self.random);
        self.input_later(to, delay, Input::StateFetched(lost, result));
    }

    fn copy_snapshot(
        &mut self,
        from: NodeId,
        to: NodeId,
        lost: &LostReplica,
    ) -> Result<Option<SnapshotMeta>, Box<dyn Error + Send + Sync>> {
        let (files, budget) =
            (startup::snapshots(self.disk(to)), SpaceBudget::new(self.config.segment_bytes));
        let peer = self.nodes.get_mut(&from).and_then(|node| node.running.as_mut());
        let transfers = peer.ok_or("unreachable")?.stage.stage.transfers_mut();
        let mut read =
            |id, offset| transfers.read_state(lost.group, id, lost.base(), offset, CHUNK_BYTES);
        let Some((meta, _)) = read(None, 0)?.filter(|(meta, _)| lost.accepts(meta)) else {
            return Ok(None);
        };
        let (id, mut receiver) = (meta.id, files.receive(lost.group, meta)?);
        budget.check(files.free_space(), SpaceBudget::remaining(&receiver))?;
        while !receiver.is_complete() {
            let offset = receiver.offset();
            let (_, chunk) = read(Some(id), offset)?.ok_or("the snapshot is gone")?;
            receiver.write_chunk(offset, &chunk)?;
        }
        Ok(Some(receiver.finish()?))
    }
}
