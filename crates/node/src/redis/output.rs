//! Per-connection buffering of unread replies.
//!
//! Most clients read while they write, but some write their whole pipeline before reading anything.
//! The node must keep reading such a connection even as its replies pile up. Only a few connections
//! at a time get a permit for such a large output, and the others queue for one. A permit is
//! released once the client has read its replies. A client that reads nothing is disconnected if
//! others are waiting, so that no client waits forever.
//! While the node is short of [memory](crate::clients::memory), that applies to all clients.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::time::Instant;

use crate::clients::backpressure::FlowControl;
use crate::clients::memory::{self, Charge, Purpose, SMALL_BYTES};
use crate::clients::registry::Registry;
use crate::clients::shared_chunks::SharedChunks;
use crate::redis::stream::ClientStream;
use crate::runtime::semaphore::Reservation;

/// The approximate size of an output chunk. A single buffer would be copied repeatedly as it grew.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// The bytes written under one permit that prove that the client is reading. No socket buffer is
/// this large.
const PROGRESS_BYTES: usize = 16 << 20;

/// The time without progress after which a permit holder is disconnected, if others are waiting for
/// a permit or it has reached its output limit.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// One connection's replies that are not yet written to the socket.
pub(crate) struct Output {
    flow: Arc<FlowControl>,
    /// Output chunks, which precede the connection's own output buffer.
    chunks: VecDeque<Bytes>,
    shared: Arc<SharedChunks>,
    /// The charge for the connection's own buffer.
    charge: Charge,
    bytes: usize,
    /// The large-output permit.
    permit: Reservation,
    /// The bytes written since the permit was granted.
    written: usize,
    written_at: Instant,
    /// The unread bytes last reported to flow control.
    reported: usize,
    /// Whether a write has failed, after which all output is discarded.
    is_broken: bool,
}

impl Output {
    pub(crate) fn new(flow: Arc<FlowControl>, registry: &Registry) -> Self {
        Self {
            shared: Arc::clone(&registry.chunks),
            charge: registry.memory.charge(Purpose::Output),
            flow,
            chunks: VecDeque::new(),
            bytes: 0,
            permit: Reservation::default(),
            written: 0,
            written_at: Instant::now(),
            reported: 0,
            is_broken: false,
        }
    }

    /// Returns the bytes held in chunks, excluding the connection's own buffer.
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Writes as much as the socket accepts: first the chunks, then `newest`.
    pub(crate) fn write(&mut self, stream: &mut ClientStream, newest: &mut BytesMut) {
        if self.is_broken || self.try_write(stream, newest).is_err() {
            self.discard();
            newest.clear();
        }
    }

    /// Discards the output from now on, because the client is gone.
    pub(crate) fn discard(&mut self) {
        (self.is_broken, self.bytes) = (true, 0);
        self.chunks.clear();
    }

    /// Returns whether the socket works, and no permit is held or requested.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_broken && !self.has_permit() && !self.waits_for_permit()
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken
    }

    fn try_write(&mut self, stream: &mut ClientStream, newest: &mut BytesMut) -> io::Result<()> {
        while let Some(chunk) = self.chunks.front_mut() {
            let before = chunk.len();
            let written = write(stream, chunk);
            self.bytes -= before - chunk.len();
            self.written += before - chunk.len();
            if before > chunk.len() {
                self.written_at = Instant::now();
            }
            if !written? {
                self.split_off_chunk(newest);
                return Ok(());
            }
            self.chunks.pop_front();
        }
        let before = newest.len();
        if !write(stream, newest)? {
            if newest.len() < before || self.reported == 0 {
                self.written_at = Instant::now();
            }
            self.split_off_chunk(newest);
        }
        Ok(())
    }

    fn split_off_chunk(&mut self, newest: &mut BytesMut) {
        if newest.len() >= CHUNK_BYTES {
            self.end_chunk(newest);
        }
    }

    /// Turns the connection's buffer into a chunk, which it shares with the clients that have an equal one.
    pub(crate) fn end_chunk(&mut self, newest: &mut BytesMut) {
        if newest.is_empty() {
            return;
        }
        if self.chunks.is_empty() {
            self.written_at = Instant::now();
        }
        self.bytes += newest.len();
        self.chunks.push_back(self.shared.share(std::mem::take(newest).freeze()));
    }

    /// Returns the unread bytes at which the connection stops being read.
    pub(crate) fn allowance(&self) -> usize {
        let should_yield = || self.written >= PROGRESS_BYTES && self.has_waiters();
        match self.has_permit() && !should_yield() {
            true => self.flow.output_max(),
            false => self.flow.output_pause(),
        }
    }

    /// Reports the unread bytes to flow control, and acquires or releases a permit as needed.
    /// Returns false if the count was and still is zero.
    pub(crate) fn report(&mut self, unread: usize) -> bool {
        let before = std::mem::replace(&mut self.reported, unread);
        if before == 0 && unread == 0 {
            return false;
        }
        self.flow.unread_changed(before, unread);
        self.charge.set(unread - self.bytes);
        let pause = self.flow.output_pause();
        if unread < pause / 2 {
            self.permit = Reservation::default();
        } else if unread >= pause
            && !self.has_permit()
            && !self.permit.is_pending()
            && self.permit.try_acquire(self.flow.large_outputs(), 1)
        {
            self.reset_progress();
        }
        true
    }

    fn has_permit(&self) -> bool {
        self.permit.amount() > 0
    }

    fn has_waiters(&self) -> bool {
        self.flow.large_outputs().has_waiters()
    }

    pub(crate) fn waits_for_permit(&self) -> bool {
        self.permit.is_pending()
    }

    /// Waits for the requested permit. Cancel safe.
    pub(crate) async fn acquire_permit(&mut self) {
        self.permit.granted().await;
        self.reset_progress();
    }

    fn reset_progress(&mut self) {
        (self.written, self.written_at) = (0, Instant::now());
    }

    /// Returns the time of the next stall check, if the connection has a permit or a backlog.
    pub(crate) fn stall_check_at(&self) -> Option<Instant> {
        let next = || {
            (self.written_at + memory::STALL_TIMEOUT).max(Instant::now() + Duration::from_secs(1))
        };
        (self.has_permit() || self.has_backlog()).then(next)
    }

    /// Returns whether the client has stopped reading, and blocks others, has reached its output
    /// limit or overloads the node.
    pub(crate) fn is_stalled(&self) -> bool {
        let is_blocking = || self.has_waiters() || self.reported >= self.flow.output_max();
        let (memory, has_waited) = (&self.charge.memory, |time| self.written_at.elapsed() >= time);
        self.has_permit() && has_waited(STALL_TIMEOUT) && is_blocking()
            || self.has_backlog()
                && (memory.is_exhausted()
                    || has_waited(memory::STALL_TIMEOUT) && memory.is_contended())
    }

    fn has_backlog(&self) -> bool {
        self.bytes > 0 || self.reported >= SMALL_BYTES
    }

    /// Returns whether the client has a backlog while the node is overloaded with unread output.
    pub(crate) fn adds_to_overload(&self) -> bool {
        self.has_backlog() && self.charge.memory.is_overloaded()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.flow.unread_changed(self.reported, 0);
    }
}

/// Writes as much as the socket accepts. Returns whether everything was written.
fn write(stream: &mut ClientStream, bytes: &mut impl Buf) -> io::Result<bool> {
    while bytes.has_remaining() {
        match stream.try_write(bytes.chunk()) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes.advance(written),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_clients_are_shed_until_the_overload_ends() {
        const MIB: usize = 1 << 20;
        let flow = Arc::new(FlowControl::new(MIB, MIB, MIB as u64));
        let registry = Registry::new(MIB, 4 * MIB);
        let mut outputs = Vec::from([0, MIB - 1, MIB - 2, MIB - 3, MIB - 4, MIB].map(|bytes| {
            let mut output = Output::new(Arc::clone(&flow), &registry);
            output.split_off_chunk(&mut BytesMut::zeroed(bytes));
            output.report(bytes);
            assert!(!output.is_stalled());
            output.written_at -= STALL_TIMEOUT;
            output
        }));
        assert!(!outputs[0].is_stalled() && outputs[4].is_stalled());
        outputs.pop();
        assert!(!outputs[4].is_stalled());
    }
}
