//! Replica configuration: timeouts and limits.

use core::time::Duration;

use kontiki_types::Member;

/// Configuration for lease-based reads (thesis §6.4.1). A lease lasts for the election timeout
/// divided by the clock drift bound, measured from when the quorum-acknowledged heartbeat was
/// *sent*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Maximum clock drift between any two members, in parts per million. The clock behind
    /// [`Instant`](kontiki_types::Instant) must keep running during a suspend (`CLOCK_BOOTTIME`).
    pub drift_ppm: u32,
}

/// Timeouts and limits of a replica. All replicas of a group should use the same timeouts.
///
/// Pre-vote (thesis §9.6) and check-quorum (§6.2) are always enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This replica's identity.
    pub me: Member,
    /// Minimum election timeout. A follower starts a pre-vote after a random time between one and
    /// two timeouts without a message from a leader. It grants no votes within one timeout of such
    /// a message. After failed elections, the wait backs off up to eightfold. Default 150 ms.
    pub election_timeout: Duration,
    /// Heartbeat interval, at most a third of `election_timeout`. A leader skips a heartbeat if it
    /// has sent every peer an append since the previous one and all peers are responding. Default
    /// 30 ms.
    pub heartbeat: Duration,
    /// Maximum bytes of entries per append message. A larger entry is sent on its own. Default 1
    /// MiB.
    pub max_append_bytes: usize,
    /// Maximum unacknowledged bytes per follower. Default 16 MiB.
    pub max_inflight_bytes: usize,
    /// Maximum unacknowledged append messages per follower. Default 256.
    pub max_inflight_appends: usize,
    /// Maximum bytes of uncommitted entries. Proposals beyond it are refused. Default 64 MiB.
    pub max_uncommitted_bytes: usize,
    /// Maximum bytes of committed but unapplied entries. Above it, a follower refuses appends and a
    /// leader refuses proposals. Default 128 MiB.
    pub max_unapplied_bytes: usize,
    /// Maximum number of pending reads, whether queued or in a confirmation round. Default 65,536.
    pub max_waiting_reads: usize,
    /// Disk stall timeout. A leader steps down if its oldest write has no receipt after this time,
    /// and the other voters commit much faster without it. After five times as long, it is enough that
    /// they might. It also steps down if replication makes no progress for five times as long, and the
    /// voters that it cannot reach might complete a healthy quorum. Default 1 s.
    pub write_deadline: Duration,
    /// Maximum bytes of snapshot data per message. Default 1 MiB.
    pub snapshot_chunk_bytes: usize,
    /// Size of the in-memory log cache. Older entries are evicted once they are durable and
    /// applied, and only their terms are kept. A follower that needs them is served through
    /// [`Output::ReadEntries`](crate::Output::ReadEntries). Default `None`: the whole log stays in
    /// memory and is never read back.
    pub log_cache_bytes: Option<u64>,
    /// Leader lease, which serves reads without a confirmation round. Default off.
    pub lease: Option<Lease>,
    /// Idle time after which the group quiesces: it stops its timers and heartbeats until it is
    /// woken. The driver must then detect node failures and report them with
    /// [`Raft::peer_down`](crate::Raft::peer_down). Default `None`: never quiesce.
    pub quiesce_after: Option<Duration>,
    /// Whether to piggyback the commit index on the next append or heartbeat, which saves two
    /// messages per batch of entries. A separate commit message is then sent only for entries
    /// passed to [`Raft::commit_is_awaited`](crate::Raft::commit_is_awaited). Default off: commits
    /// are sent immediately.
    pub commits_can_wait: bool,
    /// Whether to send heartbeats at multiples of `heartbeat` on the leader's clock, so that the
    /// heartbeats of a node's groups can be coalesced. Default off: each is due `heartbeat` after
    /// the previous one.
    pub align_heartbeats: bool,
}

impl Config {
    /// Returns the default configuration for the replica `me`.
    pub const fn new(me: Member) -> Self {
        Self {
            me,
            election_timeout: Duration::from_millis(150),
            heartbeat: Duration::from_millis(30),
            max_append_bytes: 1 << 20,
            max_inflight_bytes: 16 << 20,
            max_inflight_appends: 256,
            max_uncommitted_bytes: 64 << 20,
            max_unapplied_bytes: 128 << 20,
            max_waiting_reads: 1 << 16,
            write_deadline: Duration::from_secs(1),
            snapshot_chunk_bytes: 1 << 20,
            log_cache_bytes: None,
            lease: None,
            quiesce_after: None,
            commits_can_wait: false,
            align_heartbeats: false,
        }
    }
}
