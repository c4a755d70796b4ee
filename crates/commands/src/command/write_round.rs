//! Write rounds: small writes of a gateway's connections to one group, as one request
//! (docs/internals/pipelines.md).
//!
//! A round has one request id, log entry and completion record. Its members are independent: each is
//! executed or skipped on its own, and the gateway sends a skipped one alone.

use kontiki_types::codec::fields;
use kontiki_types::{ClientId, GroupId, LogTime};
use kontiki_values::Reply;

use crate::command::framework::declare::{CommandEncoding, Declared, WriteCommand, command};
use crate::command::framework::error;
use crate::command::framework::no_touch::command_tag;
use crate::command::generic::expiry::{Expire, Persist};
use crate::command::generic::keys::Del;
use crate::command::run::RunCommands;
use crate::command::types::bits::SetBit;
use crate::command::types::hashes::{HDel, HIncrBy, HSet, HSetNx};
use crate::command::types::hyperloglog::PfAdd;
use crate::command::types::lists::Push;
use crate::command::types::numbers::IncrBy;
use crate::command::types::sets::members::{SAdd, SRem};
use crate::command::types::sorted_sets::add::ZAdd;
use crate::command::types::sorted_sets::members::ZRem;
use crate::command::types::streams::{XAck, XAdd};
use crate::command::types::strings::{Append, Set, SetNx};
use crate::command::{Parsed, Read, Write};
use crate::{AccessMut, Precondition};

pub(crate) const ENCODINGS: [CommandEncoding; 1] = [WriteRound::ENCODING];

/// The writes whose replies are always small. A connection fetches a large reply again by its own
/// request id, of which a round leaves no record.
const MEMBER_TAGS: [u8; 20] = [
    Set::ENCODING.tag,
    SetNx::ENCODING.tag,
    IncrBy::ENCODING.tag,
    Append::ENCODING.tag,
    SetBit::ENCODING.tag,
    PfAdd::ENCODING.tag,
    Del::ENCODING.tag,
    Expire::ENCODING.tag,
    Persist::ENCODING.tag,
    HSet::ENCODING.tag,
    HSetNx::ENCODING.tag,
    HIncrBy::ENCODING.tag,
    HDel::ENCODING.tag,
    Push::ENCODING.tag,
    SAdd::ENCODING.tag,
    SRem::ENCODING.tag,
    ZAdd::ENCODING.tag,
    ZRem::ENCODING.tag,
    XAdd::ENCODING.tag,
    XAck::ENCODING.tag,
];

/// The upper half of the connection number in a round's client id. The lower half is its group.
const CLIENT_PREFIX: u64 = 0xe << 28;

command! {
    /// A round. Replies with [`RoundResults`]. Requires cluster version 7.
    write 251: WriteRound [commands] {
        members: Vec<RoundMember>,
        /// Each member's write, or [`WriteRound::SKIPPED`].
        commands: RunCommands,
    }
}

/// The origin of a write in a round.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RoundMember {
    /// The connection number in its client id, which is otherwise the round's.
    pub connection: u64,
    /// See [`WriteRequest::precondition`](crate::WriteRequest::precondition).
    pub precondition: Option<Precondition>,
}

fields!(RoundMember { connection, precondition });

impl WriteRound {
    /// The command by which the leader replaces a write that would have to wait.
    pub const SKIPPED: Parsed = Parsed::Read(Read::Answer(Reply::Nil));

    /// The digest of every round. Its copies may differ in the members that their leaders have skipped.
    pub const DIGEST: u64 = 1;

    /// Returns the client id of the rounds that the gateway of the connection `member` sends to `group`.
    pub fn client(member: ClientId, group: GroupId) -> ClientId {
        ClientId { connection: CLIENT_PREFIX << 32 | u64::from(group.0), ..member }
    }

    /// Returns whether a client id is that of rounds. Their completion records never leave their group.
    pub fn is_client(client: ClientId) -> bool {
        client.connection >> 32 == CLIENT_PREFIX
    }

    /// Returns whether an encoded write is a round.
    pub(crate) fn is_encoded(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&Self::ENCODING.tag)
    }

    /// Returns `false` if a round cannot take an encoded write, judging by its tag.
    #[inline]
    pub(crate) fn may_admit(encoded: &[u8]) -> bool {
        command_tag(encoded).is_some_and(|tag| MEMBER_TAGS.contains(&tag))
    }

    /// Returns whether a round can take a write: it is cheap, and has one key and a small reply.
    pub fn admits(write: &Write) -> bool {
        let mut keys = 0;
        write.each_key(&mut |_| keys += 1);
        matches!(write, Write::Data(command) if MEMBER_TAGS.contains(&command.tag()))
            && keys == 1
            && write.is_bounded()
            && write.data::<Set>().is_none_or(|set| !set.get)
    }
}

impl WriteCommand for WriteRound {
    /// Fails. The state machine intercepts every round that is not inside another command.
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        Err(error::fixed("ERR a round cannot be nested"))
    }

    fn only_frees(&self, now: LogTime) -> bool {
        self.commands.only_free(now)
    }
}

/// The fate of a round's member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberOutcome {
    /// The write was not executed, and never will be in this round.
    Skipped,
    /// The write was executed, and has changed nothing.
    WithoutEffect,
    /// The write was executed.
    Applied,
}

/// The reply to a round: an array of its members' replies, followed by a byte for each outcome.
#[derive(Debug, Default)]
pub struct RoundResults {
    replies: Vec<Reply>,
    outcomes: Vec<u8>,
}

impl RoundResults {
    /// Creates room for this many members.
    pub fn with_capacity(members: usize) -> Self {
        Self { replies: Vec::with_capacity(members + 1), outcomes: Vec::with_capacity(members) }
    }

    /// Adds the next member's result.
    #[inline]
    pub fn push(&mut self, outcome: MemberOutcome, reply: Reply) {
        self.outcomes.push(outcome as u8);
        self.replies.push(reply);
    }

    /// Returns the reply.
    pub fn into_reply(mut self) -> Reply {
        self.replies.push(Reply::Bulk(self.outcomes.into()));
        Reply::Array(self.replies)
    }

    /// Iterates over the results in the reply to a round of this many members, unless it is malformed.
    pub fn read(
        reply: Reply,
        members: usize,
    ) -> Option<impl Iterator<Item = (MemberOutcome, Reply)>> {
        use MemberOutcome::{Applied, Skipped, WithoutEffect};
        let Reply::Array(mut replies) = reply else { return None };
        let Reply::Bulk(outcomes) = replies.pop()? else { return None };
        let outcome = |byte| [Skipped, WithoutEffect].into_iter().find(|it| *it as u8 == byte);
        (replies.len() == members && outcomes.len() == members).then(|| {
            outcomes.into_iter().map(move |it| outcome(it).unwrap_or(Applied)).zip(replies)
        })
    }
}
