//! Request ids: the sequence number and deadline that make a write safe to retry.

use std::collections::VecDeque;

use bytes::Bytes;
use kontiki_commands::command::dump::LargeRestore;
use kontiki_commands::command::run::WriteRun;
use kontiki_commands::command::{Parsed, Write};
use kontiki_commands::{Precondition, Proposal, RightsStamp, WriteRequest};
use kontiki_routing::{RETENTION_MILLIS, SessionWrite};
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::Reply;

use crate::connection::reply::errors::error;
use crate::host::{Clock, Host};
use crate::request_limit::RequestLimit;

/// The capacity up to which a connection keeps its encoding buffer.
const BUFFER_BYTES_KEPT: usize = 4 << 10;

/// The allocator of a connection's request ids.
#[derive(Debug)]
pub(crate) struct RequestIds {
    client: ClientId,
    sequence: Sequence,
    /// The arguments of [`RequestLimit::new`].
    entry_bytes_max: usize,
    pub(crate) reply_bytes_max: usize,
    /// The stamp of the next writes, if their user is not `default`.
    pub(crate) rights: Option<RightsStamp>,
    /// The encoding of the write that is being assigned an id. The buffer is reused.
    command: Vec<u8>,
}

impl RequestIds {
    pub(crate) fn new(client: ClientId, entry_bytes_max: usize) -> Self {
        Self {
            client,
            sequence: Sequence::default(),
            entry_bytes_max,
            reply_bytes_max: 0,
            rights: None,
            command: Vec::new(),
        }
    }

    pub(crate) fn client(&self) -> ClientId {
        self.client
    }

    /// Assigns a request id to a write whose completion record is in `slot`.
    pub(crate) fn assign(
        &mut self,
        write: &Write,
        slot: Slot,
        host: &dyn Host,
    ) -> Result<SessionWrite, Reply> {
        write.encode(&mut self.command);
        self.check_size()?;
        Ok(self.session_write(slot, host))
    }

    /// Like [`Self::assign`], for the run of these commands.
    pub(crate) fn assign_run<'a>(
        &mut self,
        commands: impl ExactSizeIterator<Item = &'a Parsed>,
        slot: Slot,
        host: &dyn Host,
    ) -> Result<SessionWrite, Reply> {
        WriteRun::encode(commands, &mut self.command);
        self.check_size()?;
        Ok(self.session_write(slot, host))
    }

    /// Marks a write as answered, so that the low-water mark can pass it.
    pub(crate) fn complete(&mut self, seq: Seq) {
        self.sequence.complete(seq);
    }

    pub(crate) fn limit(&self) -> RequestLimit {
        RequestLimit::new(self.entry_bytes_max, self.reply_bytes_max)
    }

    /// Fails if the encoded write exceeds the limit.
    #[inline]
    fn check_size(&mut self) -> Result<(), Reply> {
        if self.command.len() <= self.entry_bytes_max || LargeRestore::is_encoded(&self.command) {
            return Ok(());
        }
        let (bytes, limit) = (self.command.len(), self.limit());
        if bytes > limit.bytes {
            self.command = Vec::new();
            return Err(error(&format!(
                "ERR the command needs {bytes} bytes in the log, more than {limit}"
            )));
        }
        Ok(())
    }

    /// Wraps the encoded write in a proposal with the next sequence number, and empties the buffer.
    fn session_write(&mut self, slot: Slot, clock: &dyn Clock) -> SessionWrite {
        let seq = self.sequence.next();
        let deadline = LogTime(clock.log_time().0.saturating_add(RETENTION_MILLIS));
        let (client, low, command) = (self.client, self.sequence.low(), Bytes::new());
        let precondition = self.rights.map(Precondition::Rights);
        let header = WriteRequest { client, seq, low, deadline, precondition, slot, command };
        // The proposal keeps the buffer's spare capacity, which nothing accounts for.
        let (bytes, spare) = (self.command.len(), self.command.capacity() - self.command.len());
        let proposal = match bytes > BUFFER_BYTES_KEPT && spare <= BUFFER_BYTES_KEPT {
            true => Proposal::encode_write_in_place(header, std::mem::take(&mut self.command)),
            false => Proposal::encode_write(header, &self.command),
        };
        self.command.clear();
        self.command.shrink_to(BUFFER_BYTES_KEPT);
        SessionWrite { client, seq, proposal }
    }
}

/// A connection's write sequence numbers and low-water mark.
#[derive(Debug)]
struct Sequence {
    next: Seq,
    /// Whether each write from the low-water mark on has been answered.
    window: VecDeque<bool>,
}

impl Default for Sequence {
    fn default() -> Self {
        Self { next: Seq(1), window: VecDeque::new() }
    }
}

impl Sequence {
    fn next(&mut self) -> Seq {
        let seq = self.next;
        self.next = seq.next();
        self.window.push_back(false);
        seq
    }

    /// Returns the low-water mark. Every write below it is answered, and will not be retried.
    fn low(&self) -> Seq {
        Seq(self.next.0 - self.window.len() as u64)
    }

    fn complete(&mut self, seq: Seq) {
        let low = self.low().0;
        if let Some(done) = seq.0.checked_sub(low).and_then(|i| self.window.get_mut(i as usize)) {
            *done = true;
        }
        while self.window.front() == Some(&true) {
            self.window.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_water_mark_passes_only_completed_writes() {
        let mut sequence = Sequence::default();
        let (a, b, c) = (sequence.next(), sequence.next(), sequence.next());
        assert_eq!(sequence.low(), a);
        sequence.complete(b);
        assert_eq!(sequence.low(), a);
        sequence.complete(a);
        assert_eq!(sequence.low(), c);
        sequence.complete(c);
        assert_eq!(sequence.low(), Seq(4));
    }
}
