//! The payload of a Raft log entry.

pub mod consistency_check;

use bytes::Bytes;
use kontiki_types::codec::Field;
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::codec::decode_exact;
use kontiki_values::encoding::{BadBytes, Cursor};
use kontiki_values::layout::read_cluster_version;

use crate::ScriptEffects;
use crate::budget::Budget;
use crate::command::generic::dump::LargeRestore;
use crate::command::run::WriteRun;
use crate::command::scripting::scripts;
use crate::command::txn::protocol::{Commit, Step, TxnId};
use crate::command::txn::staged_write::StagedWrite;
use crate::command::write_round::WriteRound;
use crate::command::{LARGE, Write};
use crate::proposal::consistency_check::Check;
use crate::write_request::WriteRequest;

/// The version byte that starts a proposal.
const VERSION: u8 = 1;
/// The version byte of a write with a trailing [`Budget`]. All other fields keep their offsets.
const BUDGETED: u8 = 2;
const TICK: u8 = 0;
const WRITE: u8 = 1;
const SLOTS: u8 = 2;
const CHECK: u8 = 3;
const SCRIPT_EFFECTS: u8 = 4;
const CLUSTER_VERSION: u8 = 5;
const EVICT: u8 = 6;
const COMMIT: u8 = 7;
const TIMESTAMP: core::ops::Range<usize> = 2..10;
/// The offset of a write's command.
const COMMAND: usize = TIMESTAMP.end + WriteRequest::HEADER_BYTES;

/// A log entry's payload, as proposed by the leader.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// The leader's timestamp (rule "log time"). At apply time, log time advances to the larger of
    /// this and its previous value.
    pub timestamp: LogTime,
    /// The entry's effect, besides advancing log time.
    pub body: Body,
}

/// The effect of a [`Proposal`].
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// Only advances log time, which expires keys.
    Tick,
    /// Executes a command exactly once.
    Write(WriteRequest),
    /// Applies an opaque command to the slot ownership component (`SlotOwnership`).
    Slots(Bytes),
    /// Runs a replica consistency check.
    Check(Check),
    /// Applies the effects of writes that the leader executed speculatively, and decides their
    /// cross-group transaction.
    Commit(Box<Commit>),
    /// The predecessor of [`Body::Commit`] at cluster version 2.
    Effects(Box<ScriptEffects>),
    /// Raises the group's cluster version.
    Upgrade(ClusterVersion),
    /// Evicts these keys to enforce `maxmemory`, if their versions still match.
    Evict(Vec<(Bytes, u64)>),
}

impl Proposal {
    /// Creates a tick.
    pub const fn tick(timestamp: LogTime) -> Self {
        Self { timestamp, body: Body::Tick }
    }

    /// Creates a consistency check.
    pub const fn check(timestamp: LogTime, check: Check) -> Self {
        Self { timestamp, body: Body::Check(check) }
    }

    /// Creates an upgrade to the cluster version `version`.
    pub const fn upgrade(timestamp: LogTime, version: ClusterVersion) -> Self {
        Self { timestamp, body: Body::Upgrade(version) }
    }

    /// Creates an eviction of `victims`, each a key with its version.
    pub const fn evict(timestamp: LogTime, victims: Vec<(Bytes, u64)>) -> Self {
        Self { timestamp, body: Body::Evict(victims) }
    }

    /// Creates a write.
    pub const fn write(timestamp: LogTime, request: WriteRequest) -> Self {
        Self { timestamp, body: Body::Write(request) }
    }

    /// Appends the encoding (docs/internals/formats.md, "Log entries").
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        out.push(match self.body {
            Body::Tick => TICK,
            Body::Write(_) => WRITE,
            Body::Slots(_) => SLOTS,
            Body::Check(_) => CHECK,
            Body::Effects(_) => SCRIPT_EFFECTS,
            Body::Upgrade(_) => CLUSTER_VERSION,
            Body::Evict(_) => EVICT,
            Body::Commit(_) => COMMIT,
        });
        out.extend_from_slice(&self.timestamp.0.to_be_bytes());
        if let Body::Slots(payload) = &self.body {
            out.extend_from_slice(payload);
        }
        if let Body::Check(check) = &self.body {
            check.encode(out);
        }
        if let Body::Effects(effects) = &self.body {
            effects.encode(out);
        }
        if let Body::Commit(commit) = &self.body {
            commit.put(out);
        }
        if let Body::Upgrade(version) = &self.body {
            out.push(version.get());
        }
        if let Body::Evict(victims) = &self.body {
            victims.put(out);
        }
        if let Body::Write(request) = &self.body {
            request.encode(out);
        }
    }

    /// Returns the encoding.
    pub fn to_bytes(&self) -> Bytes {
        let command = match &self.body {
            Body::Tick => 0,
            Body::Slots(payload) => payload.len(),
            Body::Check(_) => 32,
            Body::Effects(_) => 256,
            Body::Commit(commit) => 128 + commit.effects.tail.len(),
            Body::Upgrade(_) => 1,
            Body::Evict(_) => 256,
            Body::Write(request) => WriteRequest::HEADER_BYTES + request.command.len(),
        };
        let mut out = Vec::with_capacity(TIMESTAMP.end + command);
        self.encode(&mut out);
        out.into()
    }

    /// Returns the encoding of a write without a timestamp, whose command is appended to that of
    /// `request`. This spares the command a buffer of its own.
    pub fn encode_write(request: WriteRequest, command: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(COMMAND + request.command.len() + command.len());
        Self::write(LogTime(0), request).encode(&mut out);
        out.extend_from_slice(command);
        out.into()
    }

    /// Like [`Proposal::encode_write`], but reuses the buffer of `command`. For a large one, that
    /// is several times faster than faulting in new pages.
    pub fn encode_write_in_place(request: WriteRequest, mut command: Vec<u8>) -> Bytes {
        let header = Self::encode_write(request, &[]);
        command.reserve_exact(header.len());
        command.splice(..0, header.iter().copied());
        command.into()
    }

    /// Decodes a proposal. A write's command is not decoded, and shares the buffer of `bytes`.
    ///
    /// # Errors
    /// [`BadBytes`] for an unknown version or kind, a truncated buffer, or numbers out of range.
    pub fn decode(bytes: &Bytes) -> Result<Self, BadBytes> {
        match Self::budget(bytes) {
            Some(_) => {
                Self::decode_as(BUDGETED, &bytes.slice(..bytes.len() - Budget::ENCODED_BYTES))
            }
            None => Self::decode_as(VERSION, bytes),
        }
    }

    fn decode_as(expected: u8, bytes: &Bytes) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(bytes);
        let version = cursor.u8()?;
        if version != expected {
            return Err(BadBytes::version("proposal", version, BUDGETED));
        }
        let kind = cursor.u8()?;
        let timestamp = LogTime(cursor.u64()?);
        let body = match kind {
            TICK if cursor.is_empty() => Body::Tick,
            WRITE => Body::Write(WriteRequest::decode(bytes, &mut cursor)?),
            SLOTS => Body::Slots(bytes.slice(cursor.position()..)),
            CHECK => Body::Check(Check::decode(&mut cursor)?),
            SCRIPT_EFFECTS => {
                let effects = ScriptEffects::decode(&bytes.slice(cursor.position()..))?;
                Body::Effects(Box::new(effects))
            }
            COMMIT => Body::Commit(decode_exact(&bytes.slice(cursor.position()..), "commit")?),
            EVICT => Body::Evict(decode_exact(&bytes.slice(cursor.position()..), "eviction")?),
            CLUSTER_VERSION => Body::Upgrade(read_cluster_version("group", cursor.u8()?)?),
            _ => return Err(BadBytes::new("proposal: unknown kind")),
        };
        Ok(Self { timestamp, body })
    }

    /// Returns a copy of an encoded proposal for the log, in which a write has this release's memory
    /// and work budget.
    pub fn for_log(encoded: &[u8]) -> Vec<u8> {
        let mut logged = Vec::with_capacity(encoded.len() + Budget::ENCODED_BYTES);
        logged.extend_from_slice(encoded);
        if encoded.starts_with(&[VERSION, WRITE]) {
            logged[0] = BUDGETED;
            logged.extend(Budget::STANDARD.to_bytes());
        }
        logged
    }

    /// Returns the budget of an encoded write, if it has one.
    pub fn budget(encoded: &[u8]) -> Option<Budget> {
        let trailer = encoded.strip_prefix(&[BUDGETED, WRITE])?.last_chunk()?;
        Some(Budget::from_bytes(*trailer))
    }

    /// Returns the timestamp of an encoded proposal if it is a tick.
    pub fn tick_timestamp(encoded: &[u8]) -> Option<LogTime> {
        let timestamp = encoded.strip_prefix(&[VERSION, TICK])?.try_into().ok()?;
        Some(LogTime(u64::from_be_bytes(timestamp)))
    }

    /// Returns whether an encoded proposal is a consistency check, which reads a range of the
    /// state.
    pub fn is_check(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&CHECK)
    }

    /// Returns whether an encoded proposal is slow to apply because of its size alone. Script
    /// effects have a lower threshold, since they may contain a hundred thousand writes.
    pub fn is_large(encoded: &[u8]) -> bool {
        let has_effects = matches!(encoded.get(1), Some(&(SCRIPT_EFFECTS | COMMIT)));
        let bytes_max = if has_effects { LARGE / 8 } else { LARGE };
        encoded.len() >= bytes_max || Self::is_staged_write(encoded)
    }

    /// Returns whether an encoded proposal is a [`StagedWrite`].
    #[inline]
    pub fn is_staged_write(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE)
            && encoded.get(COMMAND..).is_some_and(StagedWrite::is_encoded)
    }

    /// Returns whether an encoded proposal is a client's write or a migration step, whose command
    /// has more than `bytes`.
    #[inline]
    pub fn has_command_above(encoded: &[u8], bytes: usize) -> bool {
        encoded.len().saturating_sub(COMMAND) > bytes
            && encoded.get(1) == Some(&WRITE)
            && (Self::is_client_write(encoded) || Self::is_for_ownership(encoded))
    }

    /// Returns the writes of an encoded proposal, or `None` if none of them can be a long write.
    pub fn long_writes(encoded: &Bytes) -> Option<Vec<Write>> {
        // Ignore decoding errors, which surface when the entry is applied.
        match *encoded.get(1)? {
            WRITE if Write::may_take_long(encoded.get(COMMAND..)?) => {}
            SCRIPT_EFFECTS | COMMIT => {}
            _ => return None,
        }
        let effects = match Self::decode(encoded).ok()?.body {
            Body::Write(request) => return Some(vec![Write::decode(&request.command).ok()?]),
            Body::Effects(effects) => *effects,
            Body::Commit(commit) if commit.effects.staged == 0 => {
                ScriptEffects::decode(&commit.effects.tail).ok()?
            }
            _ => return None,
        };
        Some(effects.runs.into_iter().flat_map(|run| run.commands).collect())
    }

    /// Returns whether an encoded proposal is a [`Body::Commit`].
    pub fn is_commit(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&COMMIT)
    }

    /// Returns whether an encoded proposal is a commit whose effects did not fit into one entry.
    pub fn has_staged_effects(encoded: &Bytes) -> bool {
        Self::is_commit(encoded)
            && Self::decode(encoded).is_ok_and(
                |proposal| matches!(proposal.body, Body::Commit(commit) if commit.effects.staged > 0),
            )
    }

    /// Returns the cluster version that an encoded proposal upgrades the group to, if any.
    pub fn raises_to(encoded: &Bytes) -> Option<ClusterVersion> {
        if encoded.get(1) != Some(&CLUSTER_VERSION) {
            return None;
        }
        match Self::decode(encoded).ok()?.body {
            Body::Upgrade(version) => Some(version),
            _ => None,
        }
    }

    /// Returns whether an encoded proposal is for the slot ownership component (`SlotOwnership`),
    /// as an ownership entry or as an ownership write.
    pub fn is_for_ownership(encoded: &[u8]) -> bool {
        match encoded.get(1) {
            Some(&WRITE) => encoded.get(COMMAND..).is_some_and(Write::is_ownership_write),
            kind => kind == Some(&SLOTS),
        }
    }

    /// Returns whether an encoded proposal is a write that needs [speculative
    /// execution](crate::Speculation), because it runs or manages scripts.
    pub fn needs_speculation(encoded: &[u8]) -> bool {
        let has_scripts = |write| {
            WriteRun::flags(write)
                .map_or_else(|| scripts::needs_speculation(write), |flags| flags.0)
        };
        encoded.get(1) == Some(&WRITE) && encoded.get(COMMAND..).is_some_and(has_scripts)
    }

    /// Returns whether an encoded proposal is a [`LargeRestore`], which may exceed an entry.
    #[inline]
    pub fn is_large_restore(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE)
            && encoded.get(COMMAND..).is_some_and(LargeRestore::is_encoded)
    }

    /// Returns whether an encoded proposal is a [`WriteRun`].
    pub fn is_run(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE) && encoded.get(COMMAND..).and_then(WriteRun::flags).is_some()
    }

    /// Returns whether an encoded proposal is a [`WriteRound`].
    pub fn is_round(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE) && encoded.get(COMMAND..).is_some_and(WriteRound::is_encoded)
    }

    /// Returns `false` if no [`WriteRound`] can take an encoded proposal.
    #[inline]
    pub fn may_join_round(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE) && encoded.get(COMMAND..).is_some_and(WriteRound::may_admit)
    }

    /// Returns whether an encoded proposal is a client's write, unlike a transaction step or a
    /// migration chunk.
    pub fn is_client_write(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE) && encoded.get(COMMAND..).is_some_and(Write::is_client_write)
    }

    /// Returns whether an encoded proposal is a [`Write::Transaction`]. Unlike other clients' writes,
    /// it may carry the steps of a staged load, which need cluster version 6.
    pub fn is_native_transaction(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE)
            && encoded.get(COMMAND..).is_some_and(Write::is_native_transaction)
    }

    /// Returns whether an encoded proposal is a [`Write::Txn`].
    pub fn is_txn_step(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&WRITE) && encoded.get(COMMAND..).is_some_and(Write::is_txn_step)
    }

    /// Returns the transaction of an encoded proposal that is a [`Step::Execute`].
    #[inline]
    pub fn executed_txn(encoded: &Bytes) -> Option<TxnId> {
        if encoded.get(1) != Some(&WRITE) || !Write::is_execute_step(encoded.get(COMMAND..)?) {
            return None;
        }
        let Write::Txn { step } = Write::decode(&encoded.slice(COMMAND..)).ok()? else {
            return None;
        };
        if let Step::Execute { txn, .. } = *step { Some(txn.id) } else { None }
    }

    /// Returns whether an encoded proposal can only shrink the state: it deletes keys, or advances
    /// log time so that they expire. See [`Write::only_frees`].
    pub fn only_frees(encoded: &Bytes) -> bool {
        let Ok(proposal) = Self::decode(encoded) else { return false };
        match proposal.body {
            Body::Tick | Body::Evict(_) => true,
            Body::Write(request) => Write::decode(&request.command)
                .is_ok_and(|write| write.only_frees(proposal.timestamp)),
            Body::Effects(effects) => {
                let commands = effects.runs.iter().flat_map(|run| &run.commands);
                commands.into_iter().all(|write| write.only_frees(effects.now))
            }
            Body::Commit(commit) => commit.frees,
            Body::Slots(_) | Body::Check(_) | Body::Upgrade(_) => false,
        }
    }

    /// Returns whether an encoded write is rejected when the store exceeds `maxmemory`. See
    /// [`Write::needs_memory`].
    pub fn needs_memory(encoded: &Bytes) -> bool {
        match Self::decode(encoded).map(|proposal| proposal.body) {
            Ok(Body::Write(request)) => {
                Write::decode(&request.command).is_ok_and(|write| write.needs_memory())
            }
            _ => false,
        }
    }

    /// Replaces the timestamp of an encoded proposal. A leader timestamps a forwarded proposal when
    /// it proposes it.
    ///
    /// # Errors
    /// [`BadBytes`] if `encoded` is too short to contain a timestamp.
    pub fn set_timestamp(encoded: &mut [u8], timestamp: LogTime) -> Result<(), BadBytes> {
        let field = encoded.get_mut(TIMESTAMP).ok_or(BadBytes::new("proposal: truncated"))?;
        field.copy_from_slice(&timestamp.0.to_be_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::{ClientId, Incarnation, Seq, Slot};

    use super::*;
    use crate::command::Deadline;
    use crate::command::generic::expiry::{Expire, ExpireCondition};
    use crate::command::generic::keys::Del;
    use crate::command::generic::keyspace::Flush;
    use crate::command::types::strings::SetNx;

    fn request() -> WriteRequest {
        WriteRequest {
            client: ClientId { incarnation: Incarnation(u64::MAX), boot: 3, connection: 9 },
            seq: Seq(7),
            low: Seq(5),
            deadline: LogTime(1 << 50),
            precondition: Some(crate::Precondition::After(Seq(6))),
            slot: Slot::of(b"k"),
            command: Bytes::from_static(b"anything"),
        }
    }

    #[test]
    fn proposals_round_trip() {
        let write = Proposal::write(LogTime(9), request());
        let first = WriteRequest { seq: Seq(1), low: Seq(0), precondition: None, ..request() };
        let slots =
            Proposal { timestamp: LogTime(3), body: Body::Slots(Bytes::from_static(b"any")) };
        let first = Proposal::write(LogTime(0), first);
        let check = |before| Proposal::check(LogTime(8), Check { from: 1 << 50, before });
        let checks = [check(None), check(Some((kontiki_types::Index(7), 1 << 100)))];
        let version = Proposal::upgrade(LogTime(6), ClusterVersion::NEWEST);
        let all = [Proposal::tick(LogTime(5)), version, write, first, slots];
        for proposal in all.into_iter().chain(checks) {
            let bytes = proposal.to_bytes();
            assert_eq!(Proposal::is_check(&bytes), matches!(proposal.body, Body::Check(_)));
            let is_ownership = matches!(proposal.body, Body::Slots(_));
            assert_eq!(Proposal::is_for_ownership(&bytes), is_ownership);
            assert_eq!(Proposal::decode(&bytes).unwrap(), proposal);
        }
    }

    #[test]
    fn detects_encoded_ownership_write() {
        let writes = [
            (Write::Ownership { call: Bytes::from_static(b"any") }, true),
            (Flush {}.into(), false),
            (Del { keys: vec![Bytes::from_static(b"k")] }.into(), false),
        ];
        for (write, is_ownership) in writes {
            let mut command = Vec::new();
            write.encode(&mut command);
            let request = WriteRequest { command: command.into(), ..request() };
            let bytes = Proposal::write(LogTime(1), request).to_bytes();
            assert_eq!(Proposal::is_for_ownership(&bytes), is_ownership);
        }
    }

    #[test]
    fn detects_encoded_delete_only_write() {
        let bytes = |write: &Write, timestamp| {
            let mut command = Vec::new();
            write.encode(&mut command);
            let request = WriteRequest { command: command.into(), ..request() };
            Proposal::write(LogTime(timestamp), request).to_bytes()
        };
        let key = Bytes::from_static(b"k");
        let (deadline, condition) = (Deadline::At(5), ExpireCondition::default());
        let expire = Expire { key: key.clone(), deadline, condition }.into();
        assert!(Proposal::only_frees(&bytes(&expire, 5)));
        assert!(!Proposal::only_frees(&bytes(&expire, 4)));
        assert!(!Proposal::only_frees(&bytes(&SetNx { key: key.clone(), value: key }.into(), 9)));
        assert!(Proposal::only_frees(&Proposal::tick(LogTime(1)).to_bytes()));
        assert!(!Proposal::only_frees(&Bytes::from_static(b"no proposal")));
    }

    #[test]
    fn logged_write_has_a_budget() {
        let write = Proposal::write(LogTime(9), request());
        let encoded = write.to_bytes();
        assert_eq!(Proposal::budget(&encoded), None);
        let logged = Bytes::from(Proposal::for_log(&encoded));
        assert_eq!(Proposal::budget(&logged), Some(Budget::STANDARD));
        assert_eq!(Proposal::decode(&logged).unwrap(), write);
        assert_eq!(Proposal::for_log(&logged), logged);
        let tick = Proposal::tick(LogTime(1)).to_bytes();
        assert_eq!(Proposal::for_log(&tick), tick);
    }

    #[test]
    fn set_timestamp_changes_only_timestamp() {
        let mut bytes = Proposal::write(LogTime(9), request()).to_bytes().to_vec();
        Proposal::set_timestamp(&mut bytes, LogTime(77)).unwrap();
        let proposal = Proposal::decode(&bytes.into()).unwrap();
        assert_eq!(proposal, Proposal::write(LogTime(77), request()));
        assert!(Proposal::set_timestamp(&mut [1, 0], LogTime(1)).is_err());
    }

    #[test]
    fn rejects_truncated_and_invalid_proposals() {
        let encoded = Proposal::write(LogTime(9), request()).to_bytes();
        for end in 0..encoded.len() - request().command.len() {
            assert!(Proposal::decode(&encoded.slice(..end)).is_err(), "cut at {end}");
        }
        for (at, byte) in [(0, 3), (1, 9)] {
            let mut bytes = encoded.to_vec();
            bytes[at] = byte;
            assert!(Proposal::decode(&bytes.into()).is_err(), "byte {at}");
        }
        for invalid in [
            WriteRequest { seq: Seq(0), low: Seq(0), precondition: None, ..request() },
            WriteRequest { low: Seq(8), ..request() },
            WriteRequest { precondition: Some(crate::Precondition::After(Seq(7))), ..request() },
        ] {
            assert!(Proposal::decode(&Proposal::write(LogTime(9), invalid).to_bytes()).is_err());
        }
    }
}
