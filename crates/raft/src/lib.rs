//! An embeddable, sans-IO implementation of the Raft consensus algorithm.
//!
//! A replica ([`Raft`]) is a deterministic state machine. The driver feeds it events (a message
//! arrived, time passed, a write became durable) and then drains its outputs ([`Raft::poll`]). The
//! core has no clock, threads, sockets or files, and its only randomness comes from a seed, so the
//! same calls produce the same outputs. The crate is `no_std` with `alloc`.
//!
//! # The caller's responsibilities, in order
//!
//! 1. **Start.** Bootstrap each voter of a new group once, with [`Raft::bootstrap`]. On every
//!    restart, load [`Recovered`] from stable storage and call [`Raft::new`]. A replica that is
//!    waiting to be added to a group also calls `new`, with an empty `Recovered`. Never restart a
//!    removed replica.
//! 2. **Events.** Pass in each event with the current time `now`: [`Raft::receive`],
//!    [`Raft::propose`], [`Raft::read`], [`Raft::persisted`], and so on. Deliver all queued
//!    messages first, then call [`Raft::tick`] if [`Raft::next_deadline`] has passed. `now` must be
//!    monotonic. With leases, its clock must keep running while the machine is suspended
//!    (`CLOCK_BOOTTIME`).
//! 3. **Outputs.** Call [`Raft::poll`] until it returns `None`, and execute the outputs in order.
//!    Then reset the timer to [`Raft::next_deadline`], which any call may have moved earlier.
//!    Events between two drains are batched into the same messages and writes.
//! 4. **Send** messages ([`Output::Send`]) immediately. The transport may drop, duplicate or
//!    reorder them.
//! 5. **Write** batches ([`Output::Write`]) durably and in order, with [`persist()`]. Pass each
//!    receipt to [`Raft::persisted`]. If a write fails, call [`Raft::persist_failed`] and exit the
//!    process.
//! 6. **Apply** entries ([`Output::Apply`]) in order, and report progress with [`Raft::applied`].
//!    After a restart, the first entry is the one after [`Recovered::applied`]. Entries without a
//!    command also advance the applied index.
//! 7. **Serve reads** ([`Output::ReadReady`]) from a state that has applied the read index.
//! 8. **Reply to proposals.** A command has succeeded when the entry with the id returned by
//!    [`Raft::propose`] is applied. It has failed when a different entry is applied at that index.
//!    Until then its outcome is unknown, even if this replica has lost leadership.
//! 9. **Compact** the log ([`Raft::compact_up_to`]) up to the index that the state machine has
//!    persisted.
//! 10. **Snapshots.** Handle [`Output::BuildSnapshot`], [`Output::ReadChunk`],
//!     [`Output::WriteChunk`] and [`Output::InstallSnapshot`]. Make an installed state durable
//!     before reporting it. It may take effect only together with the write batch whose base refers
//!     to it.
//! 11. **Removal.** On [`Output::Removed`], write a durable tombstone before applying further
//!     entries. If the node rejoins, give it a new replica id, and start it only after the old log
//!     is durably deleted.
//! 12. **Optional features** of [`Config`]. With `log_cache_bytes`, handle [`Output::ReadEntries`].
//!     With `quiesce_after`, monitor the members' nodes and report failures with
//!     [`Raft::peer_down`]. With `commits_can_wait`, notify the leader of the proposals that a node
//!     is waiting for ([`Raft::commit_is_awaited`]).
//!
//! The caller does not have to order sends against syncs. The core holds back any message that
//! asserts durable state until it has the receipt, and only [`persist()`] creates receipts.
//!
//! # Bootstrapping a group
//!
//! A [`Member`] consists of a node id, an incarnation and a replica id. Number the addresses to get
//! the node ids. The initial members may all use incarnation 1 and replica 1. Every node then
//! bootstraps the group with the same [`Membership`].
//!
//! **A node that lost its disk** must not return as the same member, because that member may have
//! voted, and its acknowledgements may have committed entries. Start the node with a new
//! incarnation and an empty [`Recovered`]. Then add it as a learner, and promote it in place of the
//! old member ([`Raft::change_membership`]). A node that does return under its old identity makes
//! no progress, and the leader lists it in [`Raft::members_with_lost_storage`].
//!
//! # Storage
//!
//! Implement [`StableStorage`], or use the `kontiki-wal` crate, which provides a write-ahead log,
//! snapshot files and crash recovery.
//!
//! [`persist()`] blocks until the batches are durable, so an async program calls it on a dedicated
//! thread. One channel carries batches to the thread and another returns receipts. With an
//! asynchronous file API such as `io_uring`, the thread waits for the completion in
//! [`StableStorage::write_and_sync`].
//!
//! # Examples
//!
//! - `three_replicas`: elections, commands, a crash and a restart, on virtual time.
//! - `snapshots`: a lagging follower that crashes during snapshot installation.
//! - `counter`, in `kontiki-wal`: a durable service on three processes, with TCP, reads, snapshots
//!   and member replacement.
//!
//! # Terminology
//!
//! - *Committed*: on disk at a majority, and never lost.
//! - *Durable*: on this replica's disk.
//! - *Applied*: executed by the state machine.
//! - *Verified*: known to match the leader's log, but not necessarily durable.
//! - *Member*: a (node, incarnation, replica) triple. All three must match for a message to count,
//!   so a node with a wiped data directory, or a replica that was removed and added again, is a
//!   different member.
//! - *Session*: the period during which a leader replicates to a member without removing it.
//!
//! # Invariants
//!
//! - The five properties of the paper's Figure 3: Election Safety, Leader Append-Only, Log
//!   Matching, Leader Completeness and State Machine Safety.
//! - The term and the commit index never decrease. No entry at or below the commit index is
//!   truncated.
//! - `applied <= emitted for apply <= min(commit, durable)`.
//! - A member's match index never decreases within a session, and covers only entries that are
//!   durable at that member.
//! - At most one configuration is uncommitted. It is in effect nevertheless.
//! - No message, however malformed, makes the core panic or allocate by an untrusted length.
//! - Every queue is bounded by [`Config`]. A call that would exceed a bound is refused, and returns
//!   its payload.
//!
//! Every drain asserts the invariants that do not depend on correct peers, in release builds too.
//!
//! # References
//!
//! "Paper" is Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm* (extended
//! version). "Thesis" is Ongaro, *Consensus: Bridging Theory and Practice*.
//!
//! | topic | source | module |
//! |---|---|---|
//! | elections, votes, terms | paper §5.1, §5.2, §5.4.1 | `election` |
//! | pre-vote; check-quorum; leader stickiness | thesis §9.6; §6.2; paper §6 | `election`, `leader` |
//! | replication, conflicts, rejection hints | paper §5.3 | `replication`, `follower` |
//! | commitment; parallel leader writes | paper §5.4.2; thesis §10.2.1 | `replication`, `durability` |
//! | read index, leases | thesis §6.4 | `read` |
//! | joint consensus, learners, removal | paper §6; thesis §4 | `change` |
//! | leadership transfer | thesis §3.10 | `transfer` |
//! | quiescence of idle groups | neither | `quiesce` |
//! | compaction, snapshots | paper §7 | `log`, `snapshot` |
//!
//! # Differences from the paper
//!
//! - Replicas exchange one-way messages instead of RPCs. A heartbeat is a separate message that
//!   never waits for a disk, and its round number confirms reads and leases. A new commit index is
//!   sent immediately if no other message would carry it, so a single command costs six messages in
//!   a group of three.
//! - A group's first entry is its initial configuration.
//! - A rejection carries the follower's last entry that can match, so log repair takes one round
//!   trip per conflicting term. A lost append is detected by the next append or heartbeat, not by a
//!   timer.
//! - Every change of voters uses joint consensus, even for a single voter. This costs two entries
//!   and avoids a special case.
//! - By default the whole log after the base is kept in memory, bounded by compaction. Entries are
//!   shared rather than copied.
//! - A replica grants no votes for one election timeout after it starts or receives a message from
//!   a leader. This delays the first election by one timeout when all replicas start together.
//!
//! Out of scope: clocks, transports, storage, client sessions (exactly-once semantics belong to the
//! state machine), witnesses, and multi-group scheduling. A driver keeps one [`Raft`] per group and
//! combines their writes in one [`persist()`] call.
#![no_std]

extern crate alloc;

mod config;
mod entry;
mod error;
mod log;
mod membership;
mod message;
mod output;
mod payload;
mod persist;
mod raft;
mod recovery;
mod rng;
mod snapshot_meta;
mod status;
mod trace;
pub mod wire;

pub use config::{Config, Lease};
pub use entry::{Entries, Entry, EntryData};
pub use error::{ChangeError, Reason, Refused, RestartError, StorageSpace, TransferError};
pub use membership::{MEMBERS_MAX, Membership};
pub use message::{AppendResult, Body, Message, Session};
pub use output::{Output, Role};
pub use payload::Payload;
pub use persist::{
    Base, HardState, Receipt, Recovered, StableStorage, Stored, StoredRun, WriteBatch, persist,
};
pub use raft::Raft;
pub use snapshot_meta::SnapshotMeta;
pub use status::{PeerState, PeerStatus, Status};
pub use trace::{ElectionEvent, ElectionStep, Objection, Traffic};

pub use kontiki_types::{
    GroupId, Incarnation, Index, Instant, LogId, Member, NodeId, ReplicaId, Term,
};
