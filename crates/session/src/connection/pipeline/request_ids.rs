//! Request ids: the sequence number, predecessor and deadline that make a write safe to retry.

use bytes::Bytes;
use kontiki_kv::command::{Parsed, Write};
use kontiki_kv::{Proposal, Reply, WriteRequest};
use kontiki_types::{LogTime, Seq, Slot};

use super::order::OrderScope;
use crate::connection::{Connection, error};
use crate::host::Host;
use crate::types::{RETENTION_MILLIS, SessionWrite, Target};

impl Connection {
    /// Returns the ordering scope of a command that goes through the log. Only commands of a
    /// single-group store are addressed to a group, and can be chained.
    pub(crate) fn reach_in_log(&self, command: &Parsed, to: Target) -> OrderScope {
        match (OrderScope::of(command), to) {
            (OrderScope::Wide, Target::Group(_)) => OrderScope::Chain,
            (_, Target::Group(_)) if self.traffic.is_chained() => OrderScope::Chain,
            (reach, _) => reach,
        }
    }

    /// Assigns a write its sequence number, and links it to its predecessor on the slot.
    pub(crate) fn number_in_order(
        &mut self,
        write: &Write,
        reach: OrderScope,
        to: Target,
        host: &dyn Host,
    ) -> Result<SessionWrite, Reply> {
        let slot = match to {
            Target::Slot(slot) => slot,
            // Chained writes share one slot, under which each finds its predecessor's completion
            // record.
            _ if reach == OrderScope::Chain => Slot::default(),
            _ => reach.slot().or_else(|| write.slot()).unwrap_or_default(),
        };
        self.number(write, slot, Some(reach), host)
    }

    /// Assigns a write its sequence number. If `reach` is given, also records it as in flight in
    /// that scope.
    pub(crate) fn number(
        &mut self,
        write: &Write,
        slot: Slot,
        reach: Option<OrderScope>,
        host: &dyn Host,
    ) -> Result<SessionWrite, Reply> {
        let command = self.encoded(write)?;
        let seq = self.sequence.next();
        let after = reach.and_then(|reach| self.traffic.write_begins(reach, seq));
        let deadline = LogTime(host.log_time().0.saturating_add(RETENTION_MILLIS));
        Ok(self.session_write(command, (seq, after), deadline, slot))
    }

    /// Builds a write with a previously allocated sequence number.
    pub(crate) fn numbered(
        &self,
        write: &Write,
        seq: Seq,
        deadline: LogTime,
        slot: Slot,
    ) -> Result<SessionWrite, Reply> {
        Ok(self.session_write(self.encoded(write)?, (seq, None), deadline, slot))
    }

    /// Encodes a write for the log. Fails if it exceeds `entry-bytes-max`.
    pub(crate) fn encoded(&self, write: &Write) -> Result<Bytes, Reply> {
        let mut command = Vec::with_capacity(64);
        write.encode(&mut command);
        if command.len() > self.limits.entry_bytes {
            return Err(error(&format!(
                "ERR the command needs {} bytes in the log, more than entry-bytes-max {}",
                command.len(),
                self.limits.entry_bytes
            )));
        }
        Ok(command.into())
    }

    pub(crate) fn session_write(
        &self,
        command: Bytes,
        (seq, after): (Seq, Option<Seq>),
        deadline: LogTime,
        slot: Slot,
    ) -> SessionWrite {
        let (client, low) = (self.client, self.sequence.low());
        let request = WriteRequest { client, seq, low, deadline, after, slot, command };
        let proposal = Proposal::write(LogTime(0), request).to_bytes();
        SessionWrite { client, seq, proposal }
    }
}
