//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `mapreduce_cluster`")]
pub mod farm {
    pub use crate::mapreduce_cluster::*;
}

#[cfg(feature = "plants")]
#[deprecated(note = "renamed to `injection`")]
pub mod plants {
    pub use crate::injection::InjectedBug as Plant;
    pub use crate::injection::*;
}

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod invariants {
        #[deprecated(note = "renamed to `GroupVersion`")]
        pub use crate::invariants::GroupVersion as GroupLevel;
    }

    pub mod scenarios {
        #[deprecated(note = "renamed to `BlockedClients`")]
        pub use crate::scenarios::BlockedClients as Waiting;
        #[deprecated(note = "renamed to `DataLoss`")]
        pub use crate::scenarios::DataLoss as Forgets;
        #[deprecated(note = "renamed to `PowerLossStats`")]
        pub use crate::scenarios::PowerLossStats as Survived;
        #[deprecated(note = "renamed to `RandomFaults`")]
        pub use crate::scenarios::RandomFaults as Trouble;
    }

    pub mod store_cluster {
        #[deprecated(note = "renamed to `AppliedStep`")]
        pub use crate::store_cluster::AppliedStep as Stepped;
        #[deprecated(note = "renamed to `CompletedCall`")]
        pub use crate::store_cluster::CompletedCall as Ended;
        #[deprecated(note = "renamed to `CompletedRequest`")]
        pub use crate::store_cluster::CompletedRequest as Answered;
        #[deprecated(note = "renamed to `Wakeup`")]
        pub use crate::store_cluster::Wakeup as Woken;
    }
}

/// Renamed methods.
mod methods {
    use std::time::Duration;

    use kontiki_replica::{Ask, Target};
    use kontiki_shard::{GroupRef, OwnedSlots};
    use kontiki_types::{GroupId, Index, LogId, Member, NodeId, Term};

    use crate::invariants::{Checked, CommitByMajority, Leading, ReadIndex};
    use crate::raft_cluster::RaftCluster;
    use crate::scenarios::{Load, RandomFaults, Registers};
    use crate::store_cluster::{
        AppliedStep, ClientId, CompletedCall, CompletedRequest, StoreCluster,
    };

    impl CommitByMajority {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `check_commit`")]
        pub fn knows(
            &mut self,
            member: Member,
            commit: Index,
            leading: Option<Leading<'_>>,
            term_at: impl Fn(Index) -> Option<Term>,
            is_durable: impl Fn(Member, LogId) -> bool,
        ) -> Checked {
            self.check_commit(member, commit, leading, term_at, is_durable)
        }
    }

    impl Load {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `record`")]
        pub fn book(&mut self, completed: &CompletedCall) -> Checked {
            self.record(completed)
        }
    }

    impl RaftCluster {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `disable_sync`")]
        pub fn take_sync_out(&mut self) {
            self.disable_sync()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `propose_unbatched`")]
        pub fn propose_alone(&mut self, id: NodeId, command: &[u8]) -> Option<LogId> {
            self.propose_unbatched(id, command)
        }
    }

    impl RandomFaults {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `inject`")]
        pub fn strike(&self, cluster: &mut StoreCluster) -> Checked {
            self.inject(cluster)
        }
    }

    impl ReadIndex {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `check_ready`")]
        pub fn ready(&mut self, token: u64, index: Index) -> Checked {
            self.check_ready(token, index)
        }
    }

    impl Registers {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `verify`")]
        pub fn judge(&mut self, cluster: &mut StoreCluster, time: Duration) -> Checked {
            self.verify(cluster, time)
        }
    }

    impl StoreCluster {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `reconnect`")]
        pub fn turn_to(&mut self, client: ClientId, node: NodeId) {
            self.reconnect(client, node)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_idle`")]
        pub fn is_free(&self, client: ClientId) -> bool {
            self.is_idle(client)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `take_completed`")]
        pub fn take_ended(&mut self) -> Vec<CompletedCall> {
            self.take_completed()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `request`")]
        pub fn ask(&mut self, node: NodeId, ask: Ask) -> Option<u64> {
            self.request(node, ask)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `request_to`")]
        pub fn ask_of(&mut self, to: Target, node: NodeId, ask: Ask) -> Option<u64> {
            self.request_to(to, node, ask)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `abandon`")]
        pub fn give_up(&mut self, ticket: u64) {
            self.abandon(ticket)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `take_responses`")]
        pub fn take_answered(&mut self) -> Vec<CompletedRequest> {
            self.take_responses()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `corrupt_row`")]
        pub fn rot(&mut self, id: NodeId, group: GroupId, key: &[u8]) -> Result<(), String> {
            self.corrupt_row(id, group, key)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `owned_slots`")]
        pub fn holdings(&self, group: GroupId, node: NodeId) -> Option<OwnedSlots> {
            self.owned_slots(group, node)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `take_applied_steps`")]
        pub fn take_stepped(&mut self) -> Vec<AppliedStep> {
            self.take_applied_steps()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `bootstrap_controller`")]
        pub fn begin_controller(&mut self, node: NodeId) {
            self.bootstrap_controller(node)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `bootstrap_group`")]
        pub fn begin_group(&mut self, group: GroupRef, node: NodeId) {
            self.bootstrap_group(group, node)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `remove_departed_groups`")]
        pub fn remove_gone(&mut self) {
            self.remove_departed_groups()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `disable_internal_checks`")]
        pub fn let_only_clients_judge(&mut self) {
            self.disable_internal_checks()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `all_running`")]
        pub fn all_run(&self) -> bool {
            self.all_running()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `has_lost_states`")]
        pub fn lacks_states(&self) -> bool {
            self.has_lost_states()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `fail_state_accesses`")]
        pub fn refuse_states(&mut self, id: NodeId, calls: u32) {
            self.fail_state_accesses(id, calls)
        }
    }
}
