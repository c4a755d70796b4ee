//! Per-connection buffering of unread replies.
//!
//! Most clients read while they write, but some write their whole pipeline before reading anything.
//! The node must keep reading such a connection even as its replies pile up, for which it takes a
//! [turn](Need::Turn).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use tokio::time::Instant;

use crate::clients::memory::Account;
use crate::clients::memory_pool::{AwaitedProgress, Need, Purpose, SMALL_BYTES};
use crate::clients::shared_chunks::SharedChunks;
use crate::redis::stream::ClientStream;

/// The approximate size of an output chunk. A single buffer would be copied repeatedly as it grew.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// The bytes written in one turn that prove that the client is reading. No socket buffer is
/// this large.
const PROGRESS_BYTES: usize = 16 << 20;

/// One connection's replies that are not yet written to the socket.
pub(crate) struct Output {
    account: Arc<Account>,
    /// The limit on the unread bytes.
    bytes_max: usize,
    /// Output chunks, which precede the connection's own output buffer.
    chunks: VecDeque<Bytes>,
    shared: Arc<SharedChunks>,
    bytes: usize,
    /// Whether the connection has its turn, if it has requested one.
    has_turn: Option<bool>,
    /// The bytes written since the turn began.
    written: usize,
    written_at: Instant,
    /// The unread bytes at the last report.
    reported: usize,
    /// Whether a write has failed, after which all output is discarded.
    is_broken: bool,
}

impl Output {
    pub(crate) fn new(account: Arc<Account>, shared: Arc<SharedChunks>, bytes_max: usize) -> Self {
        Self {
            account,
            bytes_max,
            shared,
            chunks: VecDeque::new(),
            bytes: 0,
            has_turn: None,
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

    /// Writes as much as the socket accepts, up to `quota` bytes: first the chunks, then `newest`.
    pub(crate) fn write(&mut self, stream: &mut ClientStream, newest: &mut BytesMut, quota: usize) {
        if self.is_broken || self.try_write(stream, newest, quota).is_err() {
            self.discard();
            newest.clear();
        }
    }

    /// Discards the output from now on, because the client is gone.
    pub(crate) fn discard(&mut self) {
        (self.is_broken, self.bytes) = (true, 0);
        self.chunks.clear();
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken
    }

    fn try_write(
        &mut self,
        stream: &mut ClientStream,
        newest: &mut BytesMut,
        mut quota: usize,
    ) -> io::Result<()> {
        while let Some(chunk) = self.chunks.front_mut() {
            let before = chunk.len();
            let written = write(stream, chunk, &mut quota);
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
        if !write(stream, newest, &mut quota)? {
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
    #[inline]
    pub(crate) fn allowance(&self) -> usize {
        let memory = &self.account.memory;
        let should_yield = || self.written >= PROGRESS_BYTES && memory.pool().is_turn_awaited();
        match self.has_turn == Some(true) && !should_yield() {
            true => self.bytes_max,
            false => memory.allowance().min(self.bytes_max),
        }
    }

    /// Charges the unread bytes, and takes or ends a turn as needed. Returns false if the count was
    /// and still is zero.
    pub(crate) fn report(&mut self, unread: usize) -> bool {
        if std::mem::replace(&mut self.reported, unread) == 0 && unread == 0 {
            return false;
        }
        // The chunks are charged once for all their readers.
        self.account.set(Purpose::Output, unread - self.bytes);
        let allowance = self.account.memory.allowance().min(self.bytes_max);
        if unread < allowance / 2 {
            self.account.withdraw(Need::Turn);
            self.has_turn = None;
        } else if self.has_turn.map_or(unread >= allowance, |has_turn| !has_turn)
            && *self.has_turn.insert(self.account.acquire(Need::Turn, None))
        {
            (self.written, self.written_at) = (0, Instant::now());
        }
        true
    }

    /// Returns whether the connection holds memory until its client reads.
    pub(crate) fn has_backlog(&self) -> bool {
        self.bytes > 0 || self.reported >= SMALL_BYTES
    }

    /// Returns whether the client must be disconnected for not reading. `is_pushed` means that
    /// messages are about to be added.
    pub(crate) fn is_stalled(&self, is_pushed: bool) -> bool {
        self.has_backlog() && {
            let (pool, waited) = (self.account.memory.pool(), self.written_at.elapsed());
            let in_turn =
                AwaitedProgress::OutputInTurn { is_full: self.reported >= self.bytes_max };
            pool.is_stalled(AwaitedProgress::Output { is_pushed }, waited)
                || self.has_turn == Some(true) && pool.is_stalled(in_turn, waited)
        }
    }
}

/// Writes as much as the socket accepts and `quota` allows. Returns whether everything was written.
fn write(stream: &mut ClientStream, bytes: &mut impl Buf, quota: &mut usize) -> io::Result<bool> {
    while bytes.has_remaining() {
        if *quota == 0 {
            return Ok(false);
        }
        match stream.try_write(&bytes.chunk()[..bytes.chunk().len().min(*quota)]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                bytes.advance(written);
                *quota -= written;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
