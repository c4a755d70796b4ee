//! Per-connection buffering of unread replies.
//!
//! Most clients read while they write, but some write their whole pipeline before reading anything.
//! The node must keep reading such a connection even as its replies pile up. Only a few connections
//! at a time get a permit for such a large output, and the others queue for one. A permit is
//! released once the client has read its replies. A client that reads nothing is disconnected if
//! others are waiting, so that no client waits forever.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::time::Instant;

use crate::clients::backpressure::FlowControl;
use crate::redis::stream::Wire;
use crate::runtime::semaphore::Reservation;

/// The approximate size of an output chunk. A single buffer would be copied repeatedly as it grew.
const PIECE_BYTES: usize = 64 << 10;

/// The bytes written under one permit that prove that the client is reading. No socket buffer is
/// this large.
const READS_BYTES: usize = 16 << 20;

/// The time without progress after which a permit holder is disconnected, if others are waiting for
/// a permit or it has reached its output limit.
const STALLED: Duration = Duration::from_secs(30);

/// One connection's replies that are not yet written to the socket.
pub(crate) struct Output {
    flow: Arc<FlowControl>,
    /// Output chunks, which precede the connection's own output buffer.
    pieces: VecDeque<BytesMut>,
    bytes: usize,
    /// The large-output permit.
    place: Reservation,
    /// The bytes written since the permit was granted.
    taken: usize,
    taken_at: Instant,
    /// The unread bytes last reported to flow control.
    reported: usize,
}

impl Output {
    pub(crate) fn new(flow: Arc<FlowControl>) -> Self {
        Self {
            flow,
            pieces: VecDeque::new(),
            bytes: 0,
            place: Reservation::default(),
            taken: 0,
            taken_at: Instant::now(),
            reported: 0,
        }
    }

    /// Returns the bytes held in chunks, excluding the connection's own buffer.
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Writes as much as the socket accepts: first the chunks, then `newest`.
    pub(crate) fn write(&mut self, stream: &mut Wire, newest: &mut BytesMut) -> io::Result<()> {
        while let Some(chunk) = self.pieces.front_mut() {
            let before = chunk.len();
            let written = write(stream, chunk);
            self.bytes -= before - chunk.len();
            self.taken += before - chunk.len();
            if before > chunk.len() {
                self.taken_at = Instant::now();
            }
            if !written? {
                self.keep(newest);
                return Ok(());
            }
            self.pieces.pop_front();
        }
        if !write(stream, newest)? {
            self.keep(newest);
        }
        Ok(())
    }

    fn keep(&mut self, newest: &mut BytesMut) {
        if newest.len() >= PIECE_BYTES {
            self.bytes += newest.len();
            self.pieces.push_back(newest.split());
        }
    }

    /// Returns the unread bytes at which the connection stops being read.
    pub(crate) fn allowance(&self) -> usize {
        let should_yield = || self.taken >= READS_BYTES && self.others_wait();
        match self.has_place() && !should_yield() {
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
        let pause = self.flow.output_pause();
        if unread < pause / 2 {
            self.place = Reservation::default();
        } else if unread >= pause
            && !self.has_place()
            && !self.place.is_waited_for()
            && self.place.take(self.flow.large_outputs(), 1)
        {
            self.turn_begins();
        }
        true
    }

    fn has_place(&self) -> bool {
        self.place.amount() > 0
    }

    fn others_wait(&self) -> bool {
        self.flow.large_outputs().is_wanted()
    }

    pub(crate) fn waits_for_place(&self) -> bool {
        self.place.is_waited_for()
    }

    /// Waits for the requested permit. Cancel safe.
    pub(crate) async fn place(&mut self) {
        self.place.granted().await;
        self.turn_begins();
    }

    fn turn_begins(&mut self) {
        (self.taken, self.taken_at) = (0, Instant::now());
    }

    /// Returns the time of the next stall check, if the connection holds a permit.
    pub(crate) fn look_at(&self) -> Option<Instant> {
        let next = || (self.taken_at + STALLED).max(Instant::now() + Duration::from_secs(1));
        self.has_place().then(next)
    }

    /// Returns whether the client has stopped reading, and either blocks others or has reached its
    /// output limit.
    pub(crate) fn is_stalled(&self) -> bool {
        self.has_place()
            && self.taken_at.elapsed() >= STALLED
            && (self.others_wait() || self.reported >= self.flow.output_max())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.flow.unread_changed(self.reported, 0);
    }
}

/// Writes as much as the socket accepts. Returns whether everything was written.
fn write(stream: &mut Wire, bytes: &mut BytesMut) -> io::Result<bool> {
    while !bytes.is_empty() {
        match stream.try_write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes.advance(written),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
