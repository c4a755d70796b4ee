//! Bulk loads: batches whose caller needs no results.
//!
//! An ordinary batch reads each key back for its version, and its completion record stores those
//! replies. A load logs only the writes.

use bytes::Bytes;
use kontiki_client::{LOAD_ALLOWANCE_BYTES, STAGE_COMMAND};
use kontiki_commands::KeyRow;
use kontiki_commands::command::dump::Restore;
use kontiki_commands::command::keys::Del;
use kontiki_commands::command::staging::{SetStagingLease, StagePart};
use kontiki_commands::command::strings::{Condition, Set};
use kontiki_commands::command::{Deadline, Expiry, Parsed, Read, Write};
use kontiki_net::proto::{self, op};
use kontiki_net::{Failure, FailureCode};
use kontiki_values::Reply;

/// Returns the commands of a load, or `None` if it has operations other than sets and deletes.
pub(super) fn commands(ops: &[proto::Op], if_absent: bool) -> Option<Vec<Parsed>> {
    let command = |op: &proto::Op| match op.op.as_ref()? {
        op::Op::Set(set) if if_absent => Some(put_row_if_absent(set)),
        op::Op::Set(set) => Some(Parsed::Write(put_row(set))),
        op::Op::Delete(delete) => Some(Del { keys: vec![delete.key.clone()] }.into()),
        op::Op::Get(_) | op::Op::Append(_) => None,
    };
    ops.iter().map(command).collect()
}

/// Returns the write that stores a string, a collection, or a part of one.
pub(super) fn put_row(proto::SetOp { key, value, expires_at_ms, kind }: &proto::SetOp) -> Write {
    KeyRow::unpacked(key, u8::try_from(*kind).unwrap_or_default(), value, *expires_at_ms)
        .unwrap_or_else(|| set(key.clone(), value.clone(), *expires_at_ms))
}

/// Returns the write that stores a string or a whole collection, unless its key exists.
fn put_row_if_absent(row: &proto::SetOp) -> Parsed {
    let (key, ends) = (row.key.clone(), deadline(row.expires_at_ms));
    match KeyRow::unpacked(&key, u8::try_from(row.kind).unwrap_or_default(), &row.value, 0) {
        Some(Write::PutEncoded { kind, encoding, before: 0, .. }) => {
            Restore { key, kind, encoding, ends, replaces: false }.into()
        }
        Some(_) => Parsed::Read(Read::Answer(Reply::Error(
            "ERR a part of a collection cannot be loaded conditionally".into(),
        ))),
        None => {
            let expiry = ends.map_or(Expiry::Clear, Expiry::Until);
            Set { expiry, condition: Condition::IfAbsent, ..Set::new(key, row.value.clone()) }
                .into()
        }
    }
}

/// Returns whether a reply to [`put_row_if_absent`] means that the key existed.
pub(super) fn is_kept(reply: &Reply) -> bool {
    matches!(reply, Reply::Nil)
        || matches!(reply, Reply::Error(line) if line.starts_with(b"BUSYKEY"))
}

/// Decodes the arguments of a step of a staged load. Returns `None` for any other command.
pub(super) fn staging_step(args: &[Bytes]) -> Option<Parsed> {
    let [name, step] = args else { return None };
    let step = Write::decode(step).ok().filter(|_| name == STAGE_COMMAND)?;
    let is_step = step.data::<StagePart>().is_some() || step.data::<SetStagingLease>().is_some();
    (is_step && step.slot().is_some()).then_some(Parsed::Write(step))
}

fn deadline(expires_at_ms: u64) -> Option<Deadline> {
    (expires_at_ms > 0).then(|| Deadline::At(i64::try_from(expires_at_ms).unwrap_or(i64::MAX)))
}

/// Builds a `SET` that expires at log time `expires_at_ms`, or never if that is 0.
pub(super) fn set(key: Bytes, value: Bytes, expires_at_ms: u64) -> Write {
    let expiry = deadline(expires_at_ms).map_or(Expiry::Clear, Expiry::Until);
    Set { expiry, ..Set::new(key, value) }.into()
}

/// Returns the bytes by which a write may exceed `entry-bytes-max`. Only a load ends with a row.
pub(super) fn allowance(write: &Write) -> usize {
    let Write::Transaction { commands, .. } = write else { return 0 };
    match commands.last() {
        Some(Parsed::Write(Write::PutEncoded { .. })) => LOAD_ALLOWANCE_BYTES,
        Some(last) if last.data::<Restore>().is_some() || last.data::<StagePart>().is_some() => {
            LOAD_ALLOWANCE_BYTES
        }
        _ => 0,
    }
}

/// Checks the replies to a load at log time `now`.
pub(super) fn check(ops: &[proto::Op], replies: &[Reply], now: u64) -> Result<(), Failure> {
    for (nth, (op, reply)) in ops.iter().zip(replies).enumerate() {
        match (&op.op, reply) {
            // The later parts of an expired collection have nothing to be appended to.
            (Some(op::Op::Set(set)), _) if (1..=now).contains(&set.expires_at_ms) => {}
            (_, Reply::Error(line)) if !is_kept(reply) => return Err(partial_failure(nth, line)),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the failure of one operation of a batch. As in `MULTI`, it does not undo the others, so
/// "not applied" would be false.
pub(super) fn partial_failure(nth: usize, line: &[u8]) -> Failure {
    let line = String::from_utf8_lossy(line);
    let message = format!("operation {nth} failed, and the others took effect: {line}");
    Failure::unknown(FailureCode::Invalid, message)
}
