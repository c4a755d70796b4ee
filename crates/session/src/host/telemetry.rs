//! Command statistics, the slow log and `MONITOR`.

use bytes::Bytes;
use kontiki_commands::table::CommandId;
use kontiki_values::Reply;

use super::config::RedisMode;

/// The node's statistics, slow log and audit log.
pub trait Telemetry {
    /// Records that one request has answered this many pipelined commands.
    fn record_run(&self, commands: usize) {
        let _ = commands;
    }

    /// Returns the text of `INFO` for a client that sees `mode`. `sections` are in lower case; if
    /// there are none, the default sections are returned.
    fn info(&self, mode: RedisMode, sections: &[String]) -> String;

    /// Records an answered command in the statistics. Returns whether it was slow enough to be
    /// reported with [`Self::record_slow_call`].
    fn record_call(&self, call: &Call<'_>) -> bool {
        let _ = call;
        false
    }

    /// Like [`Self::record_call`], for `count` identical calls.
    fn record_calls(&self, call: &Call<'_>, count: usize) -> bool {
        (0..count).filter(|_| self.record_call(call)).count() > 0
    }

    /// Records a command in the slow log.
    fn record_slow_call(&self, call: SlowCall) {
        let _ = call;
    }

    /// Executes `SLOWLOG` or `LATENCY`. `args` includes the command name, and has been checked
    /// against the command table.
    fn latency_command(&self, args: &[Bytes]) -> Reply {
        let _ = args;
        Reply::Error(Bytes::from_static(b"ERR slow events are not kept here"))
    }

    /// Records a command in the audit log. `args` comes from
    /// [`audited_args`](crate::connection::audited_args).
    fn record_audit(&self, connection: u64, user: &[u8], args: &[Bytes]) {
        let _ = (connection, user, args);
    }

    /// Records that a connection is closed because it has sent an HTTP request.
    fn record_http_request(&self, connection: u64) {
        let _ = connection;
    }

    /// Resets the `INFO` counters.
    fn reset_statistics(&self) {}
}

/// The node's `MONITOR` clients.
pub trait Monitoring {
    /// Returns whether any client is running `MONITOR`.
    fn is_monitored(&self) -> bool {
        false
    }

    /// Turns `MONITOR` on or off for a connection.
    fn set_monitor(&self, id: u64, is_on: bool) {
        let _ = (id, is_on);
    }

    /// Sends a connection's command to the monitors, with its database and [quoted
    /// arguments](crate::quoted).
    fn feed_monitors(&self, id: u64, database: u8, quoted_args: &[u8]) {
        let _ = (id, database, quoted_args);
    }
}

/// The statistics of an answered command.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The command, or `None` if it is unknown.
    pub command: Option<CommandId>,
    /// The latency in microseconds.
    pub micros: u64,
    /// The error reply, if any.
    pub error: Option<&'a [u8]>,
    /// Whether the command was rejected before execution.
    pub is_rejected: bool,
}

/// A slow log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCall {
    /// The latency in microseconds.
    pub micros: u64,
    /// The arguments, truncated to [`ARGUMENTS_MAX`] of [`ARGUMENT_BYTES_MAX`] bytes each, with
    /// markers for what was omitted.
    pub args: Vec<Bytes>,
    /// The connection's id.
    pub connection: u64,
    /// The connection's name.
    pub name: String,
}

/// The maximum number of arguments in a slow log entry.
pub const ARGUMENTS_MAX: usize = 32;

/// The maximum bytes per argument in a slow log entry.
pub const ARGUMENT_BYTES_MAX: usize = 128;
