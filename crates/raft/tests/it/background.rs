//! Background I/O of the test cluster: snapshot builds, chunk reads and writes, installations and
//! log reads. It completes immediately, after a seeded delay, or never.

use std::time::Duration;

use kontiki_raft::SnapshotMeta;
use kontiki_types::{Index, Instant, LogId, Member};

use crate::cluster::{Cluster, ms};
use crate::disk::State;
use crate::random::Random;
use crate::show;

/// An I/O operation that a replica has started.
pub enum Job {
    /// A snapshot build, with the state that it captured when it started.
    Build(Option<(SnapshotMeta, Vec<u8>)>),
    ReadChunk {
        to: Member,
        meta: SnapshotMeta,
        offset: u64,
        max: usize,
    },
    WriteChunk {
        meta: SnapshotMeta,
        offset: u64,
        data: Vec<u8>,
    },
    Install,
    ReadEntries {
        to: Member,
        from: Index,
        max: usize,
    },
}

impl Job {
    /// Returns whether the job uses the staging file. Such jobs complete in order.
    fn is_staging(&self) -> bool {
        matches!(self, Self::WriteChunk { .. } | Self::Install)
    }

    /// Returns a long-tailed delay of up to six election timeouts. The tail is lighter for chunks,
    /// since a transfer has many.
    fn delay(&self, random: &mut Random) -> Duration {
        let tail_per_mille = match self {
            Self::ReadEntries { .. } => return Duration::ZERO,
            Self::ReadChunk { .. } | Self::WriteChunk { .. } => 20,
            Self::Build(_) => 150,
            Self::Install => 500,
        };
        let millis_max = if random.chance(tail_per_mille) {
            900
        } else if random.chance(200) {
            40
        } else {
            4
        };
        ms(random.below(millis_max + 1) as u64)
    }
}

impl Cluster {
    /// Starts a job, and completes it at once unless it has a delay.
    pub fn submit(&mut self, position: usize, job: Job) {
        let node = &mut self.nodes[position];
        let delay = self.io_delays.as_mut().map_or(Duration::ZERO, |random| job.delay(random));
        let earlier = node.jobs.iter().filter(|(_, other)| job.is_staging() && other.is_staging());
        let queued_until = earlier.map(|&(due, _)| due).max();
        if delay.is_zero() && queued_until.is_none() && !node.is_hung {
            return self.complete(position, job);
        }
        node.jobs.push(((self.now + delay).max(queued_until.unwrap_or(self.now)), job));
    }

    /// Returns when the next job of any replica completes.
    pub fn next_completion(&self) -> Option<Instant> {
        let working = self.nodes.iter().filter(|node| !node.is_hung);
        working.flat_map(|node| &node.jobs).map(|&(due, _)| due).min()
    }

    /// Completes the jobs of a replica that are due.
    pub fn complete_due(&mut self, position: usize) {
        while !self.nodes[position].is_hung {
            let jobs = &mut self.nodes[position].jobs;
            let Some(index) = jobs.iter().position(|&(due, _)| due <= self.now) else { return };
            let (_, job) = jobs.remove(index);
            self.complete(position, job);
            self.drain(position);
        }
    }

    fn complete(&mut self, position: usize, job: Job) {
        let now = self.now;
        let node = &mut self.nodes[position];
        let Some(raft) = node.raft.as_mut() else { return };
        match job {
            Job::Build(None) => raft.snapshot_built(now, None),
            Job::Build(Some((meta, bytes))) => {
                node.snapshot = Some((meta.clone(), bytes));
                raft.snapshot_built(now, Some(meta));
            }
            Job::ReadChunk { to, meta, offset, max } => {
                let data = match &node.snapshot {
                    Some((current, bytes)) if current.is_same(&meta) => {
                        let from = offset as usize;
                        bytes[from..bytes.len().min(from + max)].to_vec()
                    }
                    _ => Vec::new(),
                };
                raft.chunk_read(now, to, &meta, offset, data);
            }
            Job::WriteChunk { meta, offset, data } => {
                node.staged.truncate(offset as usize);
                assert_eq!(node.staged.len(), offset as usize, "gap in the snapshot");
                node.staged.extend_from_slice(&data);
                raft.chunk_written(now, &meta, node.staged.len() as u64);
            }
            Job::Install => self.finish_install(position),
            Job::ReadEntries { to, from, max } => {
                let entries =
                    if self.auto.readable { node.disk.read(from, max) } else { Vec::new() };
                let end = entries.last().map_or(from.prev(), |entry| entry.id.index);
                let (name, peer) = (show::member(node.me), show::member(to));
                self.trace.push(format!("{name} reads {from} to {end} for {peer}"));
                raft.entries_read(now, to, from, entries.into());
            }
        }
    }

    /// Completes the installation of a snapshot, if one has begun.
    pub fn finish_install(&mut self, position: usize) {
        let node = &mut self.nodes[position];
        let (Some(raft), Some(meta)) = (node.raft.as_mut(), node.installing.take()) else { return };
        let state = State::from_bytes(&node.staged);
        assert_eq!(hash(&node.staged), meta.hash, "snapshot hash mismatch");
        assert_eq!(state.index, meta.id.index.0);
        self.invariants.installed(state);
        self.overtaken_installs += u64::from(raft.commit() >= meta.id.index);
        node.machine.state = state;
        node.machine.installed = Some(state);
        raft.snapshot_installed(self.now, &meta, true);
    }

    /// Starts a snapshot of the applied state.
    pub fn build_snapshot(&mut self, position: usize) {
        let node = &self.nodes[position];
        let Some(raft) = &node.raft else { return };
        let index = Index(node.machine.state.index);
        let known = raft.membership_at(index).zip(raft.term_at(index));
        let snapshot = known.map(|((membership_id, membership), term)| {
            let bytes = node.machine.state.to_bytes();
            let meta = SnapshotMeta {
                id: LogId::new(term, index),
                membership: membership.clone(),
                membership_id,
                bytes: State::BYTES as u64,
                hash: hash(&bytes),
            };
            (meta, bytes)
        });
        self.submit(position, Job::Build(snapshot));
    }
}

fn hash(bytes: &[u8]) -> u128 {
    bytes.iter().fold(7, |sum: u128, &byte| sum.wrapping_mul(0x1_0000_01b3) ^ u128::from(byte))
}
