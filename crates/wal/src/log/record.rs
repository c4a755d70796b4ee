//! Encoding of the records in a frame's body. See `docs/internals/formats.md` for the layout.
//!
//! The layout is deliberately separate from the peer protocol's, so that each can change
//! independently.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_raft::{Base, Entry, EntryData, HardState, Membership};
use kontiki_types::{
    ByteReader, GroupId, Incarnation, Index, LogId, Member, NodeId, ReplicaId, Term,
};

/// The size of a record header: kind, group and length.
const HEADER: usize = 9;
/// The kind flag of a record copied forward from an older segment. At replay, such a record only
/// fills gaps.
const REWRITTEN: u8 = 0x80;

const HARD_STATE: u8 = 1;
const BASE: u8 = 2;
const TRUNCATE: u8 = 3;
const ENTRY: u8 = 4;
const FORGET: u8 = 5;

const NOOP: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// A decoded record.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Record {
    pub group: GroupId,
    pub rewritten: bool,
    /// The record's encoded size.
    pub bytes: usize,
    pub body: Body,
}

/// A record's content.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Body {
    HardState(HardState),
    Base(Base),
    Truncate(Index),
    Entry(Entry<Bytes>),
    Forget,
}

/// An encoder that appends records to a frame's body. Each record method returns the record's size.
pub(super) struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    /// The number of records appended.
    pub records: u32,
    kind_flag: u8,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, records: 0, kind_flag: 0 }
    }

    /// Flags all following records as copied forward.
    pub(super) fn rewriting(mut self) -> Self {
        self.kind_flag = REWRITTEN;
        self
    }

    pub(super) fn hard_state(&mut self, group: GroupId, state: &HardState) -> usize {
        self.record(HARD_STATE, group, |out| {
            put_u64(out, state.term.get());
            out.push(u8::from(state.vote.is_some()));
            if let Some(vote) = &state.vote {
                put_member(out, vote);
            }
        })
    }

    pub(super) fn base(&mut self, group: GroupId, base: &Base) -> usize {
        self.record(BASE, group, |out| {
            put_log_id(out, base.id);
            put_log_id(out, base.membership_id);
            put_membership(out, &base.membership);
        })
    }

    pub(super) fn truncate(&mut self, group: GroupId, from: Index) -> usize {
        self.record(TRUNCATE, group, |out| put_u64(out, from.get()))
    }

    pub(super) fn entry(&mut self, group: GroupId, entry: &Entry<Bytes>) -> usize {
        self.record(ENTRY, group, |out| {
            put_log_id(out, entry.id);
            match &entry.data {
                EntryData::Noop => out.push(NOOP),
                EntryData::Command(command) => {
                    out.push(COMMAND);
                    out.extend_from_slice(command);
                }
                EntryData::Membership(membership) => {
                    out.push(MEMBERSHIP);
                    put_membership(out, membership);
                }
            }
        })
    }

    pub(super) fn forget(&mut self, group: GroupId) -> usize {
        self.record(FORGET, group, |_| {})
    }

    fn record(&mut self, kind: u8, group: GroupId, body: impl FnOnce(&mut Vec<u8>)) -> usize {
        let start = self.out.len();
        self.out.push(kind | self.kind_flag);
        self.out.extend_from_slice(&group.get().to_le_bytes());
        self.out.extend_from_slice(&[0; 4]);
        body(self.out);
        let length = (self.out.len() - start - HEADER) as u32;
        self.out[start + 5..start + HEADER].copy_from_slice(&length.to_le_bytes());
        self.records += 1;
        self.out.len() - start
    }
}

fn put_u64(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_log_id(out: &mut Vec<u8>, id: LogId) {
    put_u64(out, id.term.get());
    put_u64(out, id.index.get());
}

fn put_member(out: &mut Vec<u8>, member: &Member) {
    put_u64(out, member.node.get());
    put_u64(out, member.incarnation.get());
    put_u64(out, member.replica.get());
}

fn put_membership(out: &mut Vec<u8>, membership: &Membership) {
    for list in [&membership.voters, &membership.outgoing, &membership.learners] {
        out.extend_from_slice(&(list.len() as u16).to_le_bytes());
        for member in list {
            put_member(out, member);
        }
    }
}

/// An iterator over the records of a frame's body. Commands are zero-copy slices of the body.
pub(super) struct Decoder {
    body: Bytes,
    at: usize,
}

/// The error for a malformed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadRecord;

impl Decoder {
    pub(super) fn new(body: Bytes) -> Self {
        Self { body, at: 0 }
    }

    fn record(&mut self) -> Option<Record> {
        let mut reader = ByteReader::new(self.body.get(self.at..)?);
        let (kind, group, payload) = read_record(&mut reader)?;
        let mut fields = Fields(ByteReader::new(payload));
        let body = match kind & !REWRITTEN {
            HARD_STATE => Body::HardState(fields.hard_state()?),
            BASE => Body::Base(fields.base()?),
            TRUNCATE => Body::Truncate(Index(fields.0.u64_le()?)),
            ENTRY => Body::Entry(fields.entry(&self.body)?),
            FORGET => Body::Forget,
            _ => return None,
        };
        if !fields.0.is_empty() {
            return None;
        }
        let bytes = reader.position();
        self.at += bytes;
        Some(Record { group, rewritten: kind & REWRITTEN != 0, bytes, body })
    }
}

impl Iterator for Decoder {
    type Item = Result<Record, BadRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.body.len() {
            return None;
        }
        let record = self.record().ok_or(BadRecord);
        if record.is_err() {
            self.at = self.body.len();
        }
        Some(record)
    }
}

/// A record's metadata, without its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub group: GroupId,
    pub rewritten: bool,
    /// The term and index, if the record is a command or no-op entry.
    pub entry: Option<(u64, u64)>,
}

/// Returns each record's metadata and encoded bytes, for a valid frame body.
pub(super) fn heads(body: &[u8]) -> impl Iterator<Item = (Head, &[u8])> {
    let mut reader = ByteReader::new(body);
    std::iter::from_fn(move || {
        let start = reader.position();
        let (kind, group, payload) = read_record(&mut reader)?;
        let entry = match (kind & !REWRITTEN, payload.get(16)) {
            (ENTRY, Some(&(NOOP | COMMAND))) => {
                Some((super::frame::u64_at(payload, 0), super::frame::u64_at(payload, 8)))
            }
            _ => None,
        };
        let record = &body[start..reader.position()];
        Some((Head { group, rewritten: kind & REWRITTEN != 0, entry }, record))
    })
}

/// Reads a record's kind, group and payload.
fn read_record<'a>(reader: &mut ByteReader<'a>) -> Option<(u8, GroupId, &'a [u8])> {
    let (kind, group, length) = (reader.u8()?, reader.u32_le()?, reader.u32_le()?);
    Some((kind, GroupId(group), reader.take(length as usize)?))
}

/// A decoder for the fields of a record's payload.
struct Fields<'a>(ByteReader<'a>);

impl Fields<'_> {
    fn log_id(&mut self) -> Option<LogId> {
        Some(LogId::new(Term(self.0.u64_le()?), Index(self.0.u64_le()?)))
    }

    fn member(&mut self) -> Option<Member> {
        let (node, incarnation) = (NodeId(self.0.u64_le()?), Incarnation(self.0.u64_le()?));
        Some(Member::new(node, incarnation, ReplicaId(self.0.u64_le()?)))
    }

    fn members(&mut self) -> Option<Vec<Member>> {
        let count = self.0.u16_le()?;
        (0..count).map(|_| self.member()).collect()
    }

    fn membership(&mut self) -> Option<Membership> {
        Some(Membership {
            voters: self.members()?,
            outgoing: self.members()?,
            learners: self.members()?,
        })
    }

    fn hard_state(&mut self) -> Option<HardState> {
        let term = Term(self.0.u64_le()?);
        let vote = match self.0.u8()? {
            0 => None,
            1 => Some(self.member()?),
            _ => return None,
        };
        Some(HardState { term, vote })
    }

    fn base(&mut self) -> Option<Base> {
        Some(Base {
            id: self.log_id()?,
            membership_id: self.log_id()?,
            membership: Arc::new(self.membership()?),
        })
    }

    /// Decodes an entry. A command is a slice of `frame_body`, which must contain the payload.
    fn entry(&mut self, frame_body: &Bytes) -> Option<Entry<Bytes>> {
        let id = self.log_id()?;
        let data = match self.0.u8()? {
            NOOP => EntryData::Noop,
            COMMAND => EntryData::Command(frame_body.slice_ref(self.0.take_remaining())),
            MEMBERSHIP => EntryData::Membership(Arc::new(self.membership()?)),
            _ => return None,
        };
        Some(Entry { id, data })
    }
}
