//! Test harness for a sharded store, with clerks and an operator.

use std::time::Duration;

use kontiki_commands::command::Parsed;
use kontiki_replica::GroupConfig;
use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_routing::Target;
use kontiki_shard::balance::{self, BatchLimits, Loads};
use kontiki_shard::{Answer, Call, CallReply, Configuration, Op, Query, Reply, SlotSet};
use kontiki_types::{Epoch, GroupId, NodeId, Slot};

use crate::invariants::{Checked, Violation};
use crate::labs::fails;
use crate::labs::store::{Clerk, Service};
use crate::store_cluster::StoreConfig;

/// The number of nodes per group.
pub(super) const NODES: u64 = 3;
/// The time limit for migrations in a healthy cluster.
pub(super) const MIGRATION_TIMEOUT: Duration = Duration::from_secs(20);

/// A sharded store, and the clerk that sends operator commands to its controller.
pub(super) struct ShardedStore {
    pub(super) service: Service,
    pub(super) operator: Clerk,
}

impl ShardedStore {
    /// Creates a store whose slots are divided among `groups` data groups.
    ///
    /// # Errors
    /// A group fails to elect a leader.
    pub(super) fn new(
        seed: u64,
        groups: u32,
        log_keep_bytes: Option<u64>,
    ) -> Result<Self, Violation> {
        let group = GroupConfig::default();
        let log_keep_bytes = log_keep_bytes.unwrap_or(group.log_keep_bytes);
        let config = StoreConfig {
            voters: NODES * (u64::from(groups) + 1),
            shards: groups,
            nodes_of_group: NODES,
            group: GroupConfig { log_keep_bytes, ..group },
            ..StoreConfig::default()
        };
        let mut service = Service::new(config, seed);
        let operator = service.clerk();
        let mut sharded = Self { service, operator };
        let end = sharded.service.cluster.now() + Duration::from_secs(5);
        let all_have_leaders = sharded.service.cluster.run_until(end, |cluster| {
            cluster.groups().into_iter().all(|group| cluster.leader_of(group).is_some())
        })?;
        demand!(all_have_leaders, "some group has no leader after 5 s");
        sharded.configuration()?;
        Ok(sharded)
    }

    /// Returns the nodes of a group.
    pub(super) fn nodes(group: GroupId) -> Vec<NodeId> {
        let first = u64::from(group.0) * NODES + 1;
        (first..first + NODES).map(NodeId).collect()
    }

    /// Crashes all nodes of a group.
    pub(super) fn crash_group(&mut self, group: GroupId) {
        Self::nodes(group).into_iter().for_each(|node| self.service.crash(node));
    }

    /// Restarts all nodes of a group.
    ///
    /// # Errors
    /// A node fails to start.
    pub(super) fn start_group(&mut self, group: GroupId) -> Checked {
        Self::nodes(group).into_iter().try_for_each(|node| self.service.start(node))
    }

    /// Sends an operation to the controller without waiting for the reply.
    pub(super) fn begin(&mut self, clerk: Clerk, op: Op) {
        let command = Parsed::Write(ownership::encode_command(&Call::Decide { op }));
        self.service.send_to(clerk, command, Some(Target::Group(CONTROLLER)));
    }

    /// Sends an operation to the controller and waits for the reply.
    ///
    /// # Errors
    /// The controller does not reply with a decision.
    pub(super) fn submit(&mut self, op: Op) -> Result<Reply, Violation> {
        let operator = self.operator;
        self.begin(operator, op);
        let done = self.service.wait_for_reply(operator)?;
        match ownership::decode_command_reply(&done.reply) {
            Ok(CallReply::Decided { reply, .. }) => Ok(reply),
            other => fails(format!("the controller answers {other:?}")),
        }
    }

    fn query(&mut self, query: &Query) -> Result<Answer, Violation> {
        let operator = self.operator;
        let command = Parsed::Read(ownership::encode_query(query));
        self.service.send_to(operator, command, Some(Target::Group(CONTROLLER)));
        let done = self.service.wait_for_reply(operator)?;
        ownership::decode_query_reply(&done.reply)
            .or_else(|error| fails(format!("the controller: {error}")))
    }

    /// Returns the latest configuration.
    ///
    /// # Errors
    /// The controller does not reply.
    pub(super) fn configuration(&mut self) -> Result<Configuration, Violation> {
        self.configuration_at(None)
    }

    /// Returns the configuration of epoch `at`, or the latest one.
    ///
    /// # Errors
    /// The controller does not reply, or has discarded the configuration.
    pub(super) fn configuration_at(
        &mut self,
        at: Option<Epoch>,
    ) -> Result<Configuration, Violation> {
        match self.query(&Query::Configuration { at })? {
            Answer::Configuration { found: Some(found), .. } => Ok(found),
            other => fails(format!("configuration {at:?} is {other:?}")),
        }
    }

    /// Returns the migrations that the balancer plans for `configuration`.
    pub(super) fn rebalance_plan(configuration: &Configuration) -> Vec<(SlotSet, GroupId)> {
        let parts = balance::plan(configuration, std::iter::empty(), &Loads::new());
        balance::split_into_batches(
            &parts,
            &Loads::new(),
            BatchLimits { slots_max: 1500, ..BatchLimits::default() },
        )
    }

    /// Requests the given slot migrations.
    ///
    /// # Errors
    /// The controller rejects the plan.
    pub(super) fn plan(&mut self, parts: Vec<(SlotSet, GroupId)>) -> Checked {
        match self.submit(Op::Plan { at: None, parts })? {
            Reply::Planned { .. } => Ok(()),
            other => fails(format!("a plan returns {other:?}")),
        }
    }

    /// Removes a group, migrating its slots to the others.
    ///
    /// # Errors
    /// The controller rejects the request, or the migrations time out.
    pub(super) fn leave(&mut self, group: GroupId) -> Checked {
        match self.submit(Op::Leave { groups: vec![group] })? {
            Reply::Done { .. } => {}
            other => return fails(format!("{group} is to leave: {other:?}")),
        }
        let configuration = self.configuration()?;
        self.plan(Self::rebalance_plan(&configuration))?;
        self.wait_for_migrations(MIGRATION_TIMEOUT)
    }

    /// Waits until no migration is in progress.
    ///
    /// # Errors
    /// A migration is still running after `time`.
    pub(super) fn wait_for_migrations(&mut self, time: Duration) -> Checked {
        let end = self.service.cluster.now() + time;
        let is_finished = |cluster: &mut crate::store_cluster::StoreCluster| {
            cluster.moves().is_some_and(|moves| moves.is_empty())
        };
        while self.service.cluster.now() < end
            && self.service.cluster.run_until(end, is_finished)?
        {
            // A follower may apply and acknowledge a plan before the leader has applied it, so
            // only a linearizable read can confirm the leader's state.
            if matches!(self.query(&Query::Moves)?, Answer::Moves { moves } if moves.is_empty()) {
                return Ok(());
            }
        }
        fails(format!("{:?} are still migrating after {time:?}", self.service.cluster.moves()))
    }

    /// Returns the owner of a key's slot.
    ///
    /// # Errors
    /// The slot is unassigned.
    pub(super) fn owner(&mut self, key: &str) -> Result<GroupId, Violation> {
        let owner = self.configuration()?.owner(Slot::of(key.as_bytes()));
        owner.map_or_else(|| fails(format!("no group owns {key}")), Ok)
    }

    /// Writes `count` keys. Each value repeats the key's name to a length of `bytes`.
    ///
    /// # Errors
    /// A write fails.
    pub(super) fn fill(&mut self, count: usize, bytes: usize) -> Result<Vec<String>, Violation> {
        let clerk = self.service.clerk();
        let keys: Vec<String> = (0..count).map(|index| format!("key-{index}")).collect();
        for key in &keys {
            let reply = self.service.execute(clerk, &["SET", key, &value(key, bytes)])?;
            demand_eq!(reply, kontiki_values::Reply::Ok, "a put");
        }
        Ok(keys)
    }

    /// Verifies the keys written by [`Self::fill`].
    ///
    /// # Errors
    /// A key has the wrong value.
    pub(super) fn check(&mut self, keys: &[String], bytes: usize) -> Checked {
        let clerk = self.service.clerk();
        for key in keys {
            let value_read = self.service.get(clerk, key)?;
            demand_eq!(value_read, value(key, bytes).into_bytes(), "a value");
        }
        Ok(())
    }

    /// Reads each key from a separate clerk, and returns the keys that were read within `time`. The
    /// remaining reads are abandoned.
    ///
    /// # Errors
    /// A key has the wrong value.
    pub(super) fn readable_keys(
        &mut self,
        keys: &[String],
        bytes: usize,
        time: Duration,
    ) -> Result<Vec<String>, Violation> {
        let clerks: Vec<Clerk> = keys.iter().map(|_| self.service.clerk()).collect();
        for (&clerk, key) in clerks.iter().zip(keys) {
            self.service.send(clerk, &[b"GET", key.as_bytes()])?;
        }
        let end = self.service.cluster.now() + time;
        let mut readable = Vec::new();
        while let Some(event) = self.service.next_event(end)? {
            let crate::labs::store::Event::Done(done) = event else { continue };
            let Some(index) = clerks.iter().position(|clerk| *clerk == done.clerk) else {
                continue;
            };
            let expected = kontiki_values::Reply::Bulk(value(&keys[index], bytes).into());
            demand_eq!(done.reply, expected, "a value");
            readable.push(keys[index].clone());
        }
        clerks.into_iter().for_each(|clerk| self.service.abandon(clerk));
        readable.sort();
        Ok(readable)
    }
}

fn value(key: &str, bytes: usize) -> String {
    key.chars().cycle().take(bytes.max(key.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// While the controller leader's disk stalls, a follower applies and acknowledges a plan first.
    #[test]
    fn migration_wait_covers_a_plan_that_the_leader_has_not_applied() -> Checked {
        let mut store = ShardedStore::new(1, 2, None)?;
        store.service.settle()?;
        let target = if store.owner("key")? == GroupId(1) { GroupId(2) } else { GroupId(1) };
        let leader = store.service.cluster.leader_of(CONTROLLER).expect("a leader");
        let mut followers = ShardedStore::nodes(CONTROLLER);
        followers.retain(|&node| node != leader);
        store.service.restrict_to(store.operator, &followers);

        store.service.cluster.stall_disk(leader, Duration::from_millis(100));
        store.plan(vec![([Slot::of(b"key")].into_iter().collect(), target)])?;
        let moves = store.service.cluster.moves();
        assert!(moves.is_some_and(|moves| moves.is_empty()), "the leader has applied the plan");
        store.wait_for_migrations(MIGRATION_TIMEOUT)?;
        assert_eq!(store.owner("key")?, target);
        Ok(())
    }
}
