//! Recovery of a lost state from a peer's snapshot.
//!
//! A replica that has lost only its state has broken no promise, since its votes and acknowledged
//! entries are in its log. It cannot serve, however, so it is not opened. The state as of any
//! committed entry from which the log continues is a valid replacement, and can come from any node,
//! leader or not. The replica then opens as if it had crashed right after installing that snapshot.
//! A group thus recovers automatically even if a majority loses its states, provided that the logs
//! survive.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_apply::scheduler::Work;
use kontiki_apply::{FetchedSnapshot, LostReplica, Task};
use kontiki_raft::SnapshotMeta;
use kontiki_types::{GroupId, Instant, NodeId};
use tracing::{error, info};

use crate::context::Context;
use crate::output::Notice;

/// The interval between rounds, each of which asks all peers for all lost states.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between log messages about states that are still missing.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between snapshot builds for one group.
const BUILD_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct StateRecovery {
    /// The replicas that remain in this round, and those that wait for the next.
    remaining: VecDeque<LostReplica>,
    failed: Vec<LostReplica>,
    /// The peer that was last asked for the current replica's state.
    peer: Option<NodeId>,
    /// The time of the next fetch, which is the maximum while one is in flight.
    fetch_at: Instant,
    log_at: Instant,
    last_error: String,
    /// The last time that a snapshot of each group was built for a peer.
    built_at: BTreeMap<GroupId, Instant>,
}

impl StateRecovery {
    pub(crate) fn new(lost: Vec<LostReplica>, now: Instant) -> Self {
        let last_error = "no other node is known".to_owned();
        Self { remaining: lost.into(), log_at: now + LOG_INTERVAL, last_error, ..Self::default() }
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        while self.fetch_at <= context.now {
            let Some(lost) = self.remaining.pop_front() else {
                self.end_round(context.now);
                break;
            };
            let peer = context.peers().find(|peer| Some(peer.id) > self.peer).cloned();
            self.peer = peer.as_ref().map(|peer| peer.id);
            match peer {
                Some(peer) => {
                    self.fetch_at = Instant::MAX;
                    context.notify(Notice::FetchState(Box::new(lost), Box::new(peer)));
                }
                None => self.failed.push(lost),
            }
        }
        self.fetch_at
    }

    fn end_round(&mut self, now: Instant) {
        self.remaining.extend(self.failed.drain(..));
        self.fetch_at = if self.remaining.is_empty() { Instant::MAX } else { now + ROUND_INTERVAL };
        if !self.remaining.is_empty() && self.log_at <= now {
            self.log_at = now + LOG_INTERVAL;
            error!(
                groups = self.remaining.len(),
                last_error = self.last_error,
                "replicas without state are waiting for a snapshot from a peer, and do not serve"
            );
        }
    }

    pub(crate) fn on_fetched(
        &mut self,
        context: &mut Context,
        lost: LostReplica,
        result: Result<Box<SnapshotMeta>, String>,
    ) {
        self.fetch_at = context.now;
        match result {
            Ok(meta) => {
                info!(group = %lost.group, id = %meta.id, "lost state fetched from peer");
                self.peer = None;
                let fetched = FetchedSnapshot { lost, meta: *meta };
                context.submit(Work::Task(Task::Adopt(Box::new(fetched))));
            }
            Err(reason) => {
                let peer = self.peer.map_or(0, |peer| peer.0);
                self.last_error = format!("group {}: node {peer}: {reason}", lost.group);
                self.remaining.push_front(lost);
            }
        }
    }

    /// Builds a snapshot for a peer that has lost its state, unless one was requested recently.
    pub(crate) fn build_snapshot(&mut self, context: &mut Context, group: GroupId) {
        let is_due = self.built_at.get(&group).is_none_or(|at| *at + BUILD_INTERVAL <= context.now);
        if is_due && context.core.replica(group).is_some() {
            self.built_at.insert(group, context.now);
            context.submit(Work::Task(Task::BuildSnapshot { group }));
        }
    }
}
