//! The registry of a node's connections, and `CLIENT PAUSE`.

use kontiki_types::Instant;

/// The node's open connections, for the `CLIENT` command.
pub trait ClientRegistry {
    /// Publishes a connection's changed attributes for `CLIENT LIST`.
    fn update_client(&self, id: u64, description: &Description);

    /// Publishes a connection's `CLIENT NO-TOUCH` flag for `CLIENT LIST`.
    fn update_no_touch(&self, id: u64, is_no_touch: bool) {
        let _ = (id, is_no_touch);
    }

    /// Returns the `CLIENT LIST` lines of the open connections, filtered by `ids` unless it is
    /// empty, and by `kind`.
    fn client_list(&self, ids: &[u64], kind: Option<&str>) -> String;

    /// Closes the matching connections that are at least `age_seconds` old, and returns their
    /// number.
    fn client_kill(&self, filter: &KillFilter, age_seconds: u64) -> usize;

    /// Unblocks the connection with this id, with an error or as if it had timed out. Returns
    /// whether it was blocked.
    fn client_unblock(&self, id: u64, with_error: bool) -> bool {
        let _ = (id, with_error);
        false
    }

    /// Returns the current `CLIENT PAUSE`, if any.
    fn pause(&self) -> Option<Pause> {
        None
    }

    /// Starts a pause, or extends and tightens the current one. `None` ends it. Paused connections
    /// resume at their next [`Connection::tick`](crate::Connection::tick).
    fn set_pause(&self, pause: Option<Pause>) {
        let _ = pause;
    }

    /// Returns whether every connection [is settled](crate::Connection::is_settled) as far as the
    /// commands that it had accepted before the last pause. The host polls the cluster view once so.
    fn is_pause_in_effect(&self) -> bool {
        true
    }
}

/// The attributes of a connection that `CLIENT LIST` reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The name from `CLIENT SETNAME` or `HELLO SETNAME`.
    pub name: String,
    /// The user; empty for `default`.
    pub user: String,
    /// The value of `CLIENT SETINFO LIB-NAME`.
    pub library_name: String,
    /// The value of `CLIENT SETINFO LIB-VER`.
    pub library_version: String,
    /// The RESP version, 2 or 3.
    pub protocol: u8,
    /// The number of commands queued by `MULTI`, or -1 outside a transaction.
    pub queued: i64,
    /// The number of watched keys.
    pub watched: usize,
    /// The name of the last command, in lower case.
    pub last_command: &'static str,
    /// The argument bytes of the commands queued by `MULTI`.
    pub queued_bytes: usize,
    /// The argument bytes of the current command.
    pub argument_bytes: usize,
    /// The wire size of the current command.
    pub request_bytes: usize,
    /// The selected database.
    pub database: u8,
    /// The numbers of channel, pattern and shard channel subscriptions.
    pub subscriptions: [usize; 3],
    /// The `CLIENT TRACKING` mode, if on: the `REDIRECT` target (0 for none), and whether `BCAST`
    /// is set.
    pub tracking: Option<(u64, bool)>,
    /// Whether `READONLY` is in effect.
    pub is_readonly: bool,
    /// Whether `CLIENT NO-EVICT` is on.
    pub is_kept: bool,
    /// Whether the connection is running `MONITOR`.
    pub is_monitor: bool,
}

impl Description {
    /// Returns the user's name.
    pub fn user(&self) -> &str {
        if self.user.is_empty() { "default" } else { &self.user }
    }
}

/// The filters of `CLIENT KILL`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KillFilter {
    /// Matches the connection with this id.
    pub id: Option<u64>,
    /// Matches the connection from this `host:port`.
    pub address: Option<String>,
    /// Matches connections to this local `host:port`.
    pub local_address: Option<String>,
    /// Matches connections of this type: `normal` or `pubsub`. Other types never match.
    pub kind: Option<String>,
    /// Matches connections of this user.
    pub user: Option<String>,
    /// Excludes this connection, which is the caller's.
    pub skip: Option<u64>,
}

/// A pause of all clients of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The time at which the pause expires.
    pub until: Instant,
    /// Whether only commands that may write are paused.
    pub only_writes: bool,
}

impl Pause {
    /// Combines two pauses into one with the later end and the stricter mode.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            until: self.until.max(other.until),
            only_writes: self.only_writes && other.only_writes,
        }
    }
}
