//! Client operation histories, the input to the linearizability checkers.
//!
//! A history is complete if it contains every request that may have reached a node. All its
//! timestamps come from one monotonic clock. The recorder classifies each reply once, with
//! [`Outcome::of`]:
//!
//! - *Known*: the reply arrived, and reflects the state that the command executed against.
//! - *Refused*: the request had no effect, and never will.
//! - *Unknown*: no reply arrived, or the reply says that the outcome is unknown. The command may
//!   take effect at any later time, or never.
//!
//! The file format has one JSON line per operation: see `docs/internals/formats.md`.

mod json;

use std::fmt;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_types::IndirectSort;

/// A set of client operations.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The operations, in any order.
    pub operations: Vec<Operation>,
}

/// A client request and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// The client's id. A client may have several concurrent operations.
    pub client: u64,
    /// The request.
    pub request: Request,
    /// The invocation time, in nanoseconds.
    pub call: u64,
    /// The outcome.
    pub outcome: Outcome,
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A single command: its name and arguments.
    Command(Vec<Bytes>),
    /// The commands between `MULTI` and `EXEC`, which take effect atomically.
    Transaction(Vec<Vec<Bytes>>),
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The operation completed.
    Known {
        /// The reply; for a transaction, the reply to `EXEC`.
        reply: Reply,
        /// The completion time, in nanoseconds.
        at: u64,
    },
    /// The request had no effect, and never will.
    Refused {
        /// The error message.
        reason: Bytes,
        /// The completion time, in nanoseconds.
        at: u64,
    },
    /// The request may take effect at any time after its invocation, or never.
    Unknown,
}

impl Operation {
    /// Creates a single-command operation from the command's name and arguments.
    pub fn command(client: u64, words: &[&str], call: u64, outcome: Outcome) -> Self {
        Self { client, request: Request::command(words), call, outcome }
    }

    /// Returns the completion time, or `None` if the outcome is unknown.
    pub fn returned(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Known { at, .. } | Outcome::Refused { at, .. } => Some(at),
            Outcome::Unknown => None,
        }
    }
}

impl Request {
    /// Creates a single-command request from the command's name and arguments.
    pub fn command(words: &[&str]) -> Self {
        Self::Command(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
    }

    /// Returns the single command, or the commands of the transaction.
    pub fn commands(&self) -> &[Vec<Bytes>] {
        match self {
            Self::Command(command) => std::slice::from_ref(command),
            Self::Transaction(commands) => commands,
        }
    }
}

impl Outcome {
    /// Classifies a reply received at time `at`. `None` stands for a lost connection.
    pub fn of(reply: Option<Reply>, at: u64) -> Self {
        match reply {
            None => Self::Unknown,
            Some(Reply::Error(line)) if is_unknown(&line) => Self::Unknown,
            Some(Reply::Error(line)) if !is_from_state(&line) => Self::Refused { reason: line, at },
            Some(reply) => Self::Known { reply, at },
        }
    }
}

/// Returns whether the error leaves the outcome of a write unknown.
fn is_unknown(line: &[u8]) -> bool {
    line.starts_with(b"UNKNOWN") || line.starts_with(b"ERR the same write was sent again")
}

/// Returns whether the error depends on the stored data, and is thus an observation of the state.
fn is_from_state(line: &[u8]) -> bool {
    const LINES: [&[u8]; 8] = [
        b"ERR value is not an integer or out of range",
        b"ERR increment or decrement would overflow",
        b"ERR string exceeds maximum allowed size",
        b"ERR hash value is not an integer",
        b"ERR no such key",
        b"WRONGTYPE",
        b"NOGROUP",
        b"BUSYGROUP",
    ];
    LINES.iter().any(|prefix| line.starts_with(prefix))
}

impl History {
    /// Adds an operation.
    pub fn push(&mut self, operation: Operation) {
        self.operations.push(operation);
    }

    /// Encodes the history as JSON lines, in invocation order.
    pub fn to_json_lines(&self) -> String {
        let mut by_call: Vec<&Operation> = self.operations.iter().collect();
        by_call.sort_indirect_by_key(|operation| operation.call);
        let mut lines = String::new();
        for operation in by_call {
            json::write(operation, &mut lines);
            lines.push('\n');
        }
        lines
    }

    /// Parses the output of [`History::to_json_lines`], skipping empty lines.
    ///
    /// # Errors
    /// Fails at the first line that is not a valid operation.
    pub fn from_json_lines(text: &str) -> Result<Self, LineError> {
        let mut history = Self::default();
        for (index, line) in text.lines().enumerate() {
            if !line.trim().is_empty() {
                let operation =
                    json::read(line).map_err(|what| LineError { line: index + 1, what })?;
                history.push(operation);
            }
        }
        Ok(history)
    }
}

/// A parse error in a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the error.
    pub what: String,
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for LineError {}
