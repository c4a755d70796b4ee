//! Sharding commands and queries, and their wire format.
//!
//! The host's log applies each [`Call`] exactly once, even if it is retried. A [`Query`] is a
//! linearizable read (read index) of a single state. Every group accepts every message, and
//! responds with [`CallReply::Elsewhere`] or [`Answer::Elsewhere`] to one meant for another kind of
//! group.
//!
//! | recipient | call | query |
//! |---|---|---|
//! | the controller | [`Call::Decide`] | [`Query::Configuration`], [`Query::Overview`], [`Query::Moves`], [`Query::Move`], [`Query::Duties`] |
//! | a data group | [`Call::Carry`] | [`Query::Import`], [`Query::Holdings`] |
//! | an unsharded group | [`Call::Share`] | |

use std::collections::BTreeMap;

use kontiki_types::codec::{self, DecodeError, from_bytes, tagged, to_bytes};
use kontiki_types::{Epoch, GroupId, LogTime, NodeId};

use crate::{
    Configuration, Export, GroupCommand, GroupRef, Import, ImportStatus, Move, MoveAnswer, MoveId,
    Observed, Op, Reply, SlotSet, Tag, Verdict,
};

/// Wire format version.
const VERSION: u8 = 1;

/// A sharding command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Applies a controller operation.
    Decide {
        /// The operation.
        op: Op,
    },
    /// Applies a migration step to a data group.
    Carry {
        /// The migration step.
        command: GroupCommand,
    },
    /// Enables sharding on an unsharded group. The group still owns all slots, but can now migrate
    /// them.
    Share {
        /// The group's id and generation.
        group: GroupRef,
        /// The only node allowed to bootstrap the controller. The first call wins.
        controller: NodeId,
    },
}

/// The response to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CallReply {
    /// The controller's reply.
    Decided {
        /// The reply.
        reply: Reply,
        /// The migration's status, if the operation names an attempt. Saves a round trip during
        /// cutover.
        found: Option<MoveAnswer>,
    },
    /// The result of a migration step.
    Carried {
        /// Whether the command took effect.
        verdict: Verdict,
        /// This group's import progress for the attempt.
        status: ImportStatus,
    },
    /// Sharding is enabled.
    Shares {
        /// The group's reference: the requested one, unless sharding was already enabled.
        group: GroupRef,
        /// The node that bootstraps the controller, as set by the first call. `None` if the group
        /// does not predate the controller.
        controller: Option<NodeId>,
    },
    /// The call is for another kind of group.
    Elsewhere,
}

/// A read of a group's sharding state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Query {
    /// A configuration.
    Configuration {
        /// The epoch, or `None` for the latest.
        at: Option<Epoch>,
    },
    /// The latest configuration, the active migrations and the last reported memberships.
    Overview,
    /// The active migrations.
    Moves,
    /// The status of one migration.
    Move {
        /// The migration id.
        id: MoveId,
    },
    /// The migrations that involve the given groups. Polled by their leaders.
    Duties {
        /// The groups.
        groups: Vec<GroupId>,
    },
    /// The import progress of an attempt.
    Import {
        /// The attempt.
        tag: Tag,
        /// The migrating slots.
        slots: SlotSet,
    },
    /// The group's owned slots, exports and imports.
    Holdings,
}

/// The response to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The configuration.
    Configuration {
        /// `None` if the configuration was discarded or does not exist yet.
        found: Option<Configuration>,
        /// The oldest retained epoch.
        oldest: Epoch,
    },
    /// A consistent snapshot of the controller's state.
    Overview {
        /// The latest configuration.
        configuration: Configuration,
        /// The active migrations, in creation order.
        moves: Vec<Move>,
        /// Each group's last reported membership.
        observed: BTreeMap<GroupId, Observed>,
        /// The controller's log time.
        log_time: LogTime,
    },
    /// The active migrations, in creation order.
    Moves {
        /// The migrations.
        moves: Vec<Move>,
    },
    /// The status of one migration.
    Move {
        /// The status.
        found: MoveAnswer,
    },
    /// The migrations that the groups' leaders should drive.
    Duties {
        /// The latest epoch.
        epoch: Epoch,
        /// The groups' migrations that may proceed now ([`crate::balance::runnable_moves`]).
        moves: Vec<Move>,
    },
    /// The import progress of an attempt.
    Import {
        /// The progress.
        status: ImportStatus,
    },
    /// The group's slot ownership state.
    Holdings {
        /// The group's id and generation.
        group: GroupRef,
        /// The slots that the group serves.
        serving: SlotSet,
        /// Outgoing migrations.
        exports: Vec<Export>,
        /// Incoming migrations.
        imports: Vec<Import>,
        /// The node that bootstraps the controller, if the group predates it.
        controller: Option<NodeId>,
    },
    /// The query is for another kind of group.
    Elsewhere,
}

tagged!(Call, "call", { 1 => Decide { op } 2 => Carry { command } 3 => Share { group, controller } });
tagged!(CallReply, "told", {
    1 => Decided { reply, found }
    2 => Carried { verdict, status }
    3 => Shares { group, controller }
    4 => Elsewhere {}
});
tagged!(Query, "query", {
    1 => Configuration { at }
    2 => Overview {}
    3 => Moves {}
    4 => Move { id }
    5 => Duties { groups }
    6 => Import { tag, slots }
    7 => Holdings {}
});
tagged!(Answer, "answer", {
    1 => Configuration { found, oldest }
    2 => Overview { configuration, moves, observed, log_time }
    3 => Moves { moves }
    4 => Move { found }
    5 => Duties { epoch, moves }
    6 => Import { status }
    7 => Holdings { group, serving, exports, imports, controller }
    8 => Elsewhere {}
});

/// Implements `to_bytes` and `from_bytes` for the given types.
macro_rules! byte_form {
    ($($type:ident),*) => {$(
        impl $type {
            /// Encodes the message.
            pub fn to_bytes(&self) -> Vec<u8> {
                to_bytes(VERSION, self)
            }

            /// Decodes a message.
            ///
            /// # Errors
            /// [`DecodeError`] if `bytes` is not an output of `to_bytes`.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
                from_bytes(VERSION, bytes)
            }
        }
    )*};
}

byte_form!(Call, CallReply, Query, Answer);

impl Call {
    /// Like [`Call::from_bytes`], but does not copy the payload of a chunk.
    #[doc(hidden)]
    pub fn from_shared_bytes(bytes: &bytes::Bytes) -> Result<Self, DecodeError> {
        codec::from_shared_bytes(VERSION, bytes)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::Slot;

    use super::*;
    use crate::{Controller, OwnedSlots};

    #[test]
    fn messages_round_trip() {
        let group = GroupRef { id: GroupId(3), joined: 7 };
        let op = Op::Join { groups: vec![(GroupId(2), vec![NodeId(1), NodeId(9)])] };
        for call in [Call::Decide { op }, Call::Share { group, controller: NodeId(3) }] {
            let bytes = call.to_bytes();
            assert_eq!(Call::from_bytes(&bytes), Ok(call));
            for end in 0..bytes.len() {
                assert!(Call::from_bytes(&bytes[..end]).is_err());
            }
        }
        let slots = SlotSet::range(Slot::new(3).unwrap(), Slot::new(9).unwrap());
        let query = Query::Import { tag: Tag::default(), slots: slots.clone() };
        assert_eq!(Query::from_bytes(&query.to_bytes()), Ok(query));
        let status = OwnedSlots::new(group).status(Tag::default(), &slots, LogTime(5));
        let response = CallReply::Carried { verdict: Verdict::Void(crate::Void::Old), status };
        assert_eq!(CallReply::from_bytes(&response.to_bytes()), Ok(response));
        let controller = Controller::adopting(GroupId(1), vec![NodeId(4)]);
        let configuration = Some(controller.configuration().clone());
        let answer = Answer::Configuration { found: configuration, oldest: Epoch(0) };
        assert_eq!(Answer::from_bytes(&answer.to_bytes()), Ok(answer));
    }
}
