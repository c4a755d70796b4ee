//! The uncommon states of a session: backpressure, blocked commands, deadlines and closing.

use std::future::poll_fn;
use std::io;

use tokio::time::Instant;
use tracing::{debug, warn};

use super::{Session, SessionEvent};
use crate::clients::memory::{RETRY_INTERVAL, SMALL_BYTES, STALL_TIMEOUT};
use crate::redis::rdb_download;
use crate::redis::stream::Ready;
use crate::runtime::clock;

impl Session {
    /// Closes the connection if that is due, and otherwise waits for its next event. `is_starved`
    /// means that no complete request is buffered.
    ///
    /// [`Session::check_steady`] must rule out every condition that is handled here.
    pub(super) async fn wait_slow(&mut self, is_starved: bool) -> io::Result<SessionEvent> {
        let reads_ahead = self.read_ahead();
        let unread = self.unread();
        if self.connection.is_finished() && unread == 0 {
            if self.connection.awaits_rdb_file() {
                // Boxed, so that the download's state does not enlarge every session.
                Box::pin(rdb_download::send(&mut self.socket, &self.node)).await?;
                return self.close().await.map(|()| SessionEvent::Closed);
            }
            return Ok(SessionEvent::Closed);
        }
        if self.is_at_eof && is_starved && unread == 0 && self.is_drained() {
            return Ok(SessionEvent::Closed);
        }
        if self.output.is_stalled() {
            warn!(id = self.connection.id(), unread, "client disconnected: not reading replies");
            return Ok(SessionEvent::Closed);
        }
        let admits_input = self.admit_input();
        if admits_input && self.request_quota.is_stalled() {
            warn!(id = self.connection.id(), "client disconnected: stalled in a large request");
            return Ok(SessionEvent::Closed);
        }
        let Some(reads) = self.charge_input((admits_input || reads_ahead) && !self.is_at_eof)
        else {
            // Anybody can open connections, and must not be able to flood the log.
            if self.connection.is_authenticated() {
                warn!(
                    id = self.connection.id(),
                    "client disconnected: stalled while `memory` is short"
                );
            }
            return Ok(SessionEvent::Closed);
        };
        let close_at = self.close_at(unread);
        if close_at.is_some_and(|at| at <= Instant::now()) {
            if self.is_socket_empty()? {
                return self.close().await.map(|()| SessionEvent::Closed);
            }
            return Ok(SessionEvent::Progress);
        }
        let blocked_until = self.connection.deadline().map(clock::timer_at);
        let idle_at = self.idle_deadline();
        if idle_at.is_some_and(|at| at <= clock::now()) {
            // Check the socket first: the node itself may have been too busy to read.
            if self.can_accept() && !self.is_socket_empty()? {
                return Ok(SessionEvent::Progress);
            }
            debug!(id = self.connection.id(), "closing an idle client");
            return Ok(SessionEvent::Closed);
        }
        let deadlines = [
            close_at,
            self.output.stall_check_at(),
            self.request_quota.poll_at(),
            self.memory_check_at(unread),
            blocked_until,
            idle_at.map(clock::timer_at),
        ];
        let wake_at = deadlines.into_iter().flatten().min();
        let closes_on_input = close_at.is_some() && self.closes_on_next_command();
        if reads {
            self.reserve_input();
        }
        self.outbox.gauges.update(&mut self.connection, &self.input, unread, reads);
        let is_usable = !(self.is_at_eof && self.output.is_broken());
        let input = reads.then_some(&mut self.input);
        let writes = unread > 0 && !self.connection.is_output_held();
        tokio::select! {
            ready = self.socket.ready(input, writes), if is_usable => {
                if closes_on_input && matches!(ready, Ok(Ready::Read(1..))) {
                    return self.close().await.map(|()| SessionEvent::Closed);
                }
                return Ok(SessionEvent::Socket(ready));
            }
            () = poll_fn(|cx| self.outbox.poll_signal(cx)) => return Ok(SessionEvent::Outbox),
            () = poll_fn(|cx| self.trim_timer.poll_fired(cx)) => return Ok(SessionEvent::TrimDue),
            () = sleep_until(wake_at), if wake_at.is_some() => {}
            () = self.writes.reservation.granted(), if self.writes.reservation.is_pending() => {}
            () = self.output.acquire_permit(), if self.output.waits_for_permit() => {}
            () = self.request_quota.turn.granted(), if self.request_quota.turn.is_pending() => {}
        }
        Ok(SessionEvent::Progress)
    }

    /// Fires the timers of a waiting command.
    pub(super) fn fire_timers(&mut self) {
        let before = self.requests.len();
        self.connection.tick(&*self.node, &mut self.requests);
        self.writes.add(&self.requests[before..]);
    }

    /// Returns whether every accepted command has been answered.
    fn is_drained(&self) -> bool {
        self.connection.is_idle() && self.connection.accepts()
    }

    /// Accounts for large requests. Returns whether a connection that `wants_input` may read it, or
    /// `None` if it must close.
    fn charge_input(&mut self, wants_input: bool) -> Option<bool> {
        let (charge, memory) = (&mut self.input_charge, &self.node.local.registry.memory);
        charge.release(self.connection.unanswered());
        let expected = self.input.len() + self.parser.bytes_missing(&self.input);
        if expected >= SMALL_BYTES
            && !self.connection.is_authenticated()
            && !memory.admits_anonymous_request()
        {
            return None;
        }
        // A blocked connection must keep reading, in order to notice a disconnect.
        let is_blocked = self.connection.is_blocked();
        let reads = wants_input && (charge.admit(expected) || is_blocked);
        let awaits_client = reads
            && (charge.is_receiving()
                || is_blocked && !self.connection.is_paused() && !charge.is_idle());
        if !awaits_client {
            self.awaits_client_since = None;
            return Some(reads);
        }
        let since = self.active_at.max(*self.awaits_client_since.get_or_insert_with(clock::now));
        (clock::now().since(since) < STALL_TIMEOUT || !memory.is_contended()).then_some(true)
    }

    /// Returns when to check again for room in the node's memory, or for a stall.
    fn memory_check_at(&self, unread: usize) -> Option<Instant> {
        let is_waiting = self.input_charge.is_waiting()
            || self.deferred.next_bytes().is_some() && unread < self.output.allowance();
        let interval = is_waiting
            .then_some(RETRY_INTERVAL)
            .or(self.awaits_client_since.map(|_| STALL_TIMEOUT / 4));
        interval.map(|interval| Instant::now() + interval)
    }

    /// Returns whether to read more of the next request.
    fn admit_input(&mut self) -> bool {
        // A write that waits for flow control or for its turn is still in memory, and keeps its share.
        if self.writes.reservation.is_pending() || self.connection.is_backlog_full() {
            return false;
        }
        let accepts = self.can_accept();
        self.request_quota.admit(if accepts { self.input.len() } else { 0 }) && accepts
    }

    /// Returns whether to read input behind a blocked command, in order to detect a disconnect.
    /// Unblocks the client if the read-ahead budget is exhausted.
    fn read_ahead(&mut self) -> bool {
        if !self.connection.is_blocked() {
            if self.read_ahead.is_used() {
                self.read_ahead.set(self.input.len());
            }
            return false;
        }
        let has_room = self.read_ahead.set(self.input.len());
        if !has_room {
            let before = self.requests.len();
            self.connection.unblock_for_input(&*self.node, &mut self.requests);
            self.writes.add(&self.requests[before..]);
            self.submit();
        }
        has_room
    }
}

/// Sleeps until `at`, if given. As an async function, it creates no timer unless it is polled.
async fn sleep_until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}
