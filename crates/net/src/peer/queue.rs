//! The bounded send queue of one peer.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tokio_stream::Stream;

use super::{PeerConfig, PeerStats, lock};

/// The reason why a frame was not queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Dropped {
    /// The peer is unknown.
    #[error("unknown peer")]
    UnknownPeer,
    /// The peer's queue is full, because the peer is slow or unreachable.
    #[error("the peer's send queue is full")]
    Full,
    /// The frame is larger than [`PeerConfig::frame_bytes_max`].
    #[error("the frame is too large")]
    TooLarge,
}

/// A multi-producer queue, drained by one connection at a time.
pub(super) struct SendQueue {
    frame_bytes_max: usize,
    frames_max: usize,
    bytes_max: usize,
    state: Mutex<SendQueueState>,
}

#[derive(Default)]
struct SendQueueState {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// The sequence number of the connection that may drain the queue.
    connection: u64,
    reader: Option<Waker>,
    stats: PeerStats,
}

impl SendQueueState {
    fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        self.stats.sent_frames += 1;
        self.stats.sent_bytes += frame.len() as u64;
        Some(frame)
    }

    fn clear(&mut self) {
        self.stats.dropped_frames += self.frames.len() as u64;
        self.frames.clear();
        self.bytes = 0;
    }
}

impl SendQueue {
    pub(super) fn new(config: &PeerConfig) -> Self {
        Self {
            frame_bytes_max: config.frame_bytes_max,
            frames_max: config.queue_frames_max,
            bytes_max: config.queue_bytes_max,
            state: Mutex::default(),
        }
    }

    pub(super) fn push(&self, frame: Bytes) -> Result<(), Dropped> {
        let mut state = lock(&self.state);
        // Otherwise, every retransmission of a frame that exceeds the whole queue would be dropped.
        let needed = if frame.len() > self.bytes_max { 0 } else { frame.len() };
        let dropped = if frame.len() > self.frame_bytes_max {
            Some(Dropped::TooLarge)
        } else if state.frames.len() >= self.frames_max
            || state.bytes.saturating_add(needed) > self.bytes_max
        {
            Some(Dropped::Full)
        } else {
            None
        };
        if let Some(dropped) = dropped {
            state.stats.dropped_frames += 1;
            return Err(dropped);
        }
        state.bytes += frame.len();
        state.frames.push_back(frame);
        let reader = state.reader.take();
        // Unlock before waking, since the reader may immediately run on another thread.
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        Ok(())
    }

    /// Returns the frame stream for a new connection, and ends the previous stream.
    pub(super) fn connection(self: &Arc<Self>) -> Frames {
        let mut state = lock(&self.state);
        state.connection += 1;
        let number = state.connection;
        let old = state.reader.take();
        drop(state);
        if let Some(old) = old {
            old.wake();
        }
        Frames { queue: Arc::clone(self), number }
    }

    /// Records a lost or failed connection, and drops the queued frames as stale.
    pub(super) fn disconnected(&self) {
        let mut state = lock(&self.state);
        state.connection += 1;
        state.stats.connected = false;
        state.clear();
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    pub(super) fn connected(&self) {
        lock(&self.state).stats.connected = true;
    }

    pub(super) fn stats(&self) -> PeerStats {
        let state = lock(&self.state);
        PeerStats { queued_frames: state.frames.len(), queued_bytes: state.bytes, ..state.stats }
    }
}

/// The frames that one connection sends. The stream ends when another connection replaces it.
pub(super) struct Frames {
    queue: Arc<SendQueue>,
    number: u64,
}

impl Frames {
    /// Returns the next frame, if one is queued.
    pub(super) fn try_next_frame(&mut self) -> Option<Bytes> {
        let mut state = lock(&self.queue.state);
        if state.connection == self.number { state.pop() } else { None }
    }
}

impl Stream for Frames {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = lock(&self.queue.state);
        if state.connection != self.number {
            return Poll::Ready(None);
        }
        if let Some(frame) = state.pop() {
            return Poll::Ready(Some(frame));
        }
        match &mut state.reader {
            Some(reader) => reader.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}
