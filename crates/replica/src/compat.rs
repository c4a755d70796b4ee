//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `BootId`")]
pub use crate::BootId as Life;
#[deprecated(note = "renamed to `Forwarded`")]
pub use crate::Forwarded as Passed;
#[deprecated(note = "renamed to `ForwardedAnswer`")]
pub use crate::ForwardedAnswer as PassedAnswer;
#[deprecated(note = "renamed to `ForwardedRequest`")]
pub use crate::ForwardedRequest as PassedAsk;
#[deprecated(note = "renamed to `Gossip`")]
pub use crate::Gossip as News;
#[deprecated(note = "renamed to `Migrator`")]
pub use crate::Migrator as Mover;
#[deprecated(note = "renamed to `MigratorLimits`")]
pub use crate::MigratorLimits as MoverLimits;
#[deprecated(note = "renamed to `MigratorOutput`")]
pub use crate::MigratorOutput as MoverOutput;
#[deprecated(note = "renamed to `RoutingTable`")]
pub use crate::RoutingTable as Atlas;
#[deprecated(note = "renamed to `Speculation`")]
pub use crate::Speculation as Rehearsal;
#[deprecated(note = "implement the traits in `host`")]
pub use kontiki_session::compat::Host;

#[deprecated(note = "renamed to `ownership`")]
pub mod steward {
    #[deprecated(note = "renamed to `InitialOwnership`")]
    pub use crate::ownership::InitialOwnership as Beginning;
    pub use crate::ownership::OwnershipBuilder as StewardMaker;
    pub use crate::ownership::OwnershipError as StewardError;
    #[deprecated(note = "renamed to `decode_command_reply`")]
    pub use crate::ownership::decode_command_reply as told;
    #[deprecated(note = "renamed to `decode_query_reply`")]
    pub use crate::ownership::decode_query_reply as answered;
    #[deprecated(note = "renamed to `encode_command`")]
    pub use crate::ownership::encode_command as tell;
    #[deprecated(note = "renamed to `encode_query`")]
    pub use crate::ownership::encode_query as ask;
    pub use crate::ownership::owned_slots_of as holdings_of;
    pub use crate::ownership::*;
}

#[deprecated(note = "renamed to `AclDenial`")]
pub use crate::AclDenial as Refused;
#[deprecated(note = "renamed to `GroupPlacement`")]
pub use crate::GroupPlacement as GroupPlace;
#[deprecated(note = "renamed to `Inspection`")]
pub use crate::Inspection as Look;
#[deprecated(note = "renamed to `InspectionResult`")]
pub use crate::InspectionResult as Found;
#[deprecated(note = "renamed to `Invalidations`")]
pub use crate::Invalidations as TrackingNews;
#[deprecated(note = "renamed to `NativeTxn`")]
pub use crate::NativeTxn as StampedWrite;
#[deprecated(note = "renamed to `PendingRead`")]
pub use crate::PendingRead as Question;
#[deprecated(note = "renamed to `Push`")]
pub use crate::Push as Heard;
#[deprecated(note = "renamed to `required_version`")]
pub use crate::required_version as level_of;

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod placement {
        #[deprecated(note = "renamed to `generation_of`")]
        pub use crate::placement::generation_of as life_of;
    }
}

/// Renamed methods.
mod methods {
    use std::time::Duration;

    use bytes::Bytes;
    use kontiki_kv::{Gate, KeyEvent, Limit, Machine, MachineError, SlotOwnership, Store};
    use kontiki_session::routing_table::RoutingTable;
    use kontiki_session::types::{ClientKind, PendingRead};
    use kontiki_shard::SlotSet;
    use kontiki_types::{ClusterVersion, GroupId, LogTime, NodeId, Slot};

    use crate::ownership::InitialOwnership;
    use crate::{Core, Inspection, InspectionResult, Migrator, Pace, Speculation};

    impl Core {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `speculation_finished`")]
        pub fn rehearsed(&mut self, group: GroupId, speculation: Speculation) {
            self.speculation_finished(group, speculation)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `throttle`")]
        pub fn slow(&mut self, group: GroupId, slots: SlotSet) {
            self.throttle(group, slots)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `quiescent_count`")]
        pub fn resting(&self) -> usize {
            self.quiescent_count()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `next_timestamp`")]
        pub fn stamp(&mut self, group: GroupId) -> LogTime {
            self.next_timestamp(group)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `announce_slot_map_request`")]
        pub fn tell_asked(&mut self, to: Option<NodeId>, kind: &ClientKind) {
            self.announce_slot_map_request(to, kind)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `directory_upgraded`")]
        pub fn directory_raised(&mut self, version: ClusterVersion) {
            self.directory_upgraded(version)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `group_upgraded`")]
        pub fn raised(&mut self, group: GroupId, version: ClusterVersion) {
            self.group_upgraded(group, version)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `routing_table`")]
        pub fn atlas(&self) -> RoutingTable {
            self.routing_table()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `routing_table_version`")]
        pub fn atlas_version(&self) -> u64 {
            self.routing_table_version()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `publish_key_events`")]
        pub fn told(&mut self, group: GroupId, events: Vec<KeyEvent>) {
            self.publish_key_events(group, events)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `init_limit`")]
        pub fn begin_with_limit(&mut self, limit: Limit) {
            self.init_limit(limit)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `record_excess`")]
        pub fn exceeds(&mut self, group: GroupId, excess: u64) {
            self.record_excess(group, excess)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `enforce_log_retention`")]
        pub fn outgrown(&mut self) -> Vec<GroupId> {
            self.enforce_log_retention()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `pause_background_io`")]
        pub fn hush(&mut self) {
            self.pause_background_io()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `blocked_keys_changed`")]
        pub fn changed(&mut self, group: GroupId, keys: Vec<Bytes>) {
            self.blocked_keys_changed(group, keys)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `txns_changed`")]
        pub fn joints_changed(&mut self, group: GroupId) {
            self.txns_changed(group)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `retry_expiring_reads`")]
        pub fn due(&mut self, group: GroupId, reads: Vec<PendingRead>) {
            self.retry_expiring_reads(group, reads)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `resubmit_reads`")]
        pub fn again(&mut self, reads: Vec<PendingRead>) {
            self.resubmit_reads(reads)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `reroute_reads`")]
        pub fn barred(&mut self, group: GroupId, reads: Vec<(PendingRead, Slot, Gate)>) {
            self.reroute_reads(group, reads)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `ownership_changed`")]
        pub fn stewarded(&mut self, group: GroupId) {
            self.ownership_changed(group)
        }
    }

    impl InitialOwnership {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `build`")]
        pub fn steward(&self) -> Box<dyn SlotOwnership> {
            self.build()
        }
    }

    impl Inspection {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `run`")]
        pub fn take<S: Store>(
            &self,
            machine: &mut Machine<S>,
        ) -> Result<Option<InspectionResult>, MachineError> {
            self.run(machine)
        }
    }

    impl Migrator {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `set_has_controller_replica`")]
        pub fn set_hears_controller(&mut self, has_controller: bool) {
            self.set_has_controller_replica(has_controller)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `inspected`")]
        pub fn looked(&mut self, ticket: u64, result: Option<InspectionResult>) {
            self.inspected(ticket, result)
        }
    }

    impl Pace {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `time_limit`")]
        pub fn most(self) -> Option<Duration> {
            self.time_limit()
        }
    }
}
