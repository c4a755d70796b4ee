//! Construction of session writes, as a node's internal tasks make them.

use kontiki_commands::command::Write;
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_routing::{RETENTION_MILLIS, SessionWrite};
use kontiki_types::{ClientId, LogTime, Seq};

/// Wraps `write` as request `seq` of a session that has the replies to all its earlier writes.
pub(crate) fn session_write(
    write: &Write,
    client: ClientId,
    seq: Seq,
    now: LogTime,
) -> SessionWrite {
    let mut command = Vec::new();
    write.encode(&mut command);
    let request = WriteRequest {
        client,
        seq,
        low: seq,
        deadline: LogTime(now.0 + RETENTION_MILLIS),
        precondition: None,
        slot: write.home_slot(),
        command: command.into(),
    };
    let proposal = Proposal::write(LogTime(0), request).to_bytes();
    SessionWrite { client, seq, proposal }
}
