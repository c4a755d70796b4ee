//! The replies of a group to its commands in a [split](crate::split) transaction.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::fields;
use kontiki_values::Reply;

use super::protocol::TxnId;
use crate::Access;
use crate::command::framework::declare::{CommandEncoding, Declared, ReadCommand, command};

pub(crate) const ENCODINGS: [CommandEncoding; 1] = [DryRun::ENCODING];

command! {
    /// The execution of a transaction's part on an overlay, which changes no state. Replies with an
    /// encoded [`Vote`], with [`DryRun::DECLINED`], or with nil if the part is not prepared.
    ///
    /// It needs no read index: a prepared part's keys are locked, and the commit validates the keys
    /// of the coordinator's part.
    read 243: DryRun [] {
        id: TxnId,
        /// The coordinator's own encoded [`Part`](super::protocol::Part), or `None` for the one that
        /// the group has prepared.
        own_part: Option<Bytes>,
    }
}

impl DryRun {
    /// The reply if the transaction must be speculated instead.
    pub const DECLINED: Reply = Reply::NilArray;
}

impl ReadCommand for DryRun {
    /// Declines. The state machine intercepts this read.
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Ok(Self::DECLINED)
    }
}

/// The result of a [`DryRun`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vote {
    /// The log time up to which the group may have deleted expired keys of the part.
    pub log_time: LogTime,
    /// The earliest expiry that the commands have seen in the future, or have set.
    pub valid_until: Option<LogTime>,
    /// Each command's reply, and whether it has modified a key.
    pub replies: Vec<(Reply, bool)>,
    /// The read set of the coordinator's part. A prepared part needs none.
    pub reads: Vec<(Bytes, Option<u64>)>,
}

fields!(Vote { log_time, valid_until, replies, reads });
