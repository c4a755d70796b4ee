//! The Redis listener, which accepts connections and moves bytes between each socket and its
//! [`Connection`].
//!
//! Commands that a client has sent execute even if it closes the connection right away, and a client
//! that closes only its sending side gets their replies; see [`Connection::end_input`].
//!
//! During graceful shutdown, a connection stays open until it has been idle briefly, which happens
//! soon for clients that know other nodes. A busy connection closes at a command boundary after
//! [`DRAIN_BUSY_MAX`]. The node half-closes the socket first, so all replies arrive, and commands
//! sent too late are not executed.
//!
//! Data connections on a cluster port instead close on their next command, without executing it.
//! The client library then retries on another node and refreshes its slot map. It would not refresh
//! after losing an idle connection, and would have no connections left once all the nodes it knows
//! had restarted. These connections therefore wait [`DRAIN_BUSY_MAX`] for that command.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use kontiki_replica::host::AccessControl;
use kontiki_replica::{Answer, Connection, Port, Push, Request, reply_too_large};
use kontiki_resp::{RequestParse, RequestParser};
use kontiki_types::ClientId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::clients::backpressure::WriteTracker;
use crate::clients::buffer_trim::{BufferPeak, TrimTimer};
use crate::clients::deferred_replies::DeferredReplies;
use crate::clients::large_requests::RequestQuota;
use crate::clients::outbox::{Delivery, Outbox, answer_bytes};
use crate::clients::read_ahead::ReadAhead;
use crate::clients::socket_options;
use crate::input::Input;
use crate::redis::output::Output;
use crate::redis::stream::{ClientStream, Ready};
use crate::redis::{loading, rdb_download};
use crate::runtime::clock;
use crate::shared::Shared;

/// The minimum buffer space reserved for a read.
const READ_BYTES: usize = 8 << 10;

/// The maximum buffer space reserved for a read, whatever length the client announces.
const READ_BYTES_MAX: usize = 256 << 10;

/// The maximum number of requests for which an idle connection keeps space.
const BATCH_CAPACITY_MAX: usize = 32;

/// The maximum number of arguments for which a connection keeps space between requests.
const ARGS_CAPACITY_MAX: usize = 1024;

/// The output to accumulate before writing to the socket.
const OUTPUT_BYTES: usize = 1 << 20;

/// The idle time after which a connection closes during shutdown.
const DRAIN_IDLE: Duration = Duration::from_millis(100);

/// The time after which a busy connection closes during shutdown, at a command boundary.
const DRAIN_BUSY_MAX: Duration = Duration::from_millis(1000);

/// The TLS handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time to wait for the client to close its half of the connection.
const LINGER: Duration = Duration::from_millis(300);

/// The kind of Redis port that accepted a connection.
#[derive(Clone, Copy)]
pub(crate) struct ListenerKind {
    pub(crate) port: Port,
    /// Whether it is a cluster port.
    pub(crate) is_cluster: bool,
}

/// Accepts connections until `stop` fires.
pub(crate) async fn serve(
    listener: TcpListener,
    kind: ListenerKind,
    node: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => accept((stream, peer), kind, &node, &stop),
                Err(error) => {
                    // Most likely out of file descriptors; retry after a pause.
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            },
            _ = stop.changed() => return,
        }
    }
}

fn accept(
    (stream, peer): (TcpStream, SocketAddr),
    kind: ListenerKind,
    node: &Arc<Shared>,
    stop: &watch::Receiver<bool>,
) {
    let node = Arc::clone(node);
    let local = stream.local_addr().unwrap_or(peer);
    let _ = socket_options::configure(&stream, node.local.settings.tcp_keepalive());
    let id = node.local.next_connection_id();
    let Some(outbox) = node.local.registry.open(id, peer, local, node.local.settings.maxclients())
    else {
        if kind.port == Port::Plain {
            // Best effort: the rejected client may not be reading.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
        }
        return;
    };
    let stop = stop.clone();
    outbox.gauges.descriptor.store(stream.as_raw_fd(), Ordering::Relaxed);
    tokio::spawn(async move {
        let socket = match kind.port {
            Port::Plain => Ok(ClientStream::new(stream)),
            Port::Tls => tls_handshake(stream, &node, stop).await,
        };
        let socket = match socket {
            Ok(socket) if node.control.loading().is_some() => {
                Box::pin(loading::admit(socket, &node.control)).await
            }
            socket => socket,
        };
        let result = match socket {
            Ok(socket) => {
                let client = node.local.client_id(id);
                Session::new(socket, kind, (id, client), outbox, Arc::clone(&node)).run().await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            debug!(id, %peer, %error, "connection ended");
        }
        node.clients.remove_connection(id);
    });
}

/// Performs the TLS handshake. The client already counts towards `maxclients`.
async fn tls_handshake(
    stream: TcpStream,
    node: &Shared,
    mut stop: watch::Receiver<bool>,
) -> io::Result<ClientStream> {
    let tls = node
        .control
        .security
        .redis(node.local.settings.client_certificates)
        .map_err(io::Error::other)?;
    tokio::select! {
        result = tokio::time::timeout(HANDSHAKE_TIMEOUT, ClientStream::accept_tls(stream, tls)) => result?,
        _ = stop.changed() => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}

/// Sleeps until `at`, if given. As an async function, it creates no timer unless it is polled.
async fn sleep_until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}

struct Session {
    socket: ClientStream,
    connection: Connection,
    parser: RequestParser,
    input: BytesMut,
    /// Whether the socket has no more input.
    is_at_eof: bool,
    input_peak: BufferPeak,
    request_quota: RequestQuota,
    read_ahead: ReadAhead,
    output: Output,
    output_peak: BufferPeak,
    trim_timer: TrimTimer,
    outbox: Arc<Outbox>,
    node: Arc<Shared>,
    args: Vec<bytes::Bytes>,
    /// Requests waiting for flow control to admit them to the event loop.
    requests: Vec<Request>,
    writes: WriteTracker,
    deferred: DeferredReplies,
    answers: Vec<(u64, Delivery)>,
    messages: Vec<Push>,
    /// Whether reads are deferred until there is space for their replies.
    has_deferred_reads: bool,
    /// Whether messages were taken from the outbox, which counts them as unread until the next
    /// report.
    has_messages: bool,
    /// During shutdown, the time at which draining began and the time of the last activity.
    closing: Option<(Instant, Instant)>,
    /// The time of the last socket read or write.
    active_at: kontiki_types::Instant,
}

impl Session {
    fn new(
        socket: ClientStream,
        kind: ListenerKind,
        (id, client): (u64, ClientId),
        outbox: Arc<Outbox>,
        node: Arc<Shared>,
    ) -> Self {
        let is_authenticated = node.authenticate(b"default", b"").is_none();
        let mut parser = RequestParser::new(node.local.settings.request_limits());
        parser.set_authenticated(is_authenticated);
        let limits = node.local.settings.connection_limits();
        let connection = Connection::new(id, client, is_authenticated, limits)
            .with_budget(node.connections.transactions.clone())
            .with_subscription_budget(node.connections.subscriptions.clone())
            .with_reply_max(node.local.settings.output_bytes_max)
            .with_port(kind.port);
        Self {
            socket,
            connection: if kind.is_cluster { connection.on_cluster_port() } else { connection },
            parser,
            input: BytesMut::new(),
            is_at_eof: false,
            input_peak: BufferPeak::default(),
            request_quota: RequestQuota::new(&node.connections.large_requests),
            read_ahead: ReadAhead::new(Arc::clone(&node.connections.read_ahead)),
            output: Output::new(Arc::clone(&node.connections.flow)),
            output_peak: BufferPeak::default(),
            trim_timer: TrimTimer::default(),
            outbox,
            node,
            args: Vec::new(),
            requests: Vec::new(),
            writes: WriteTracker::default(),
            deferred: DeferredReplies::default(),
            answers: Vec::new(),
            messages: Vec::new(),
            has_deferred_reads: false,
            has_messages: false,
            closing: None,
            active_at: clock::now(),
        }
    }

    async fn run(mut self) -> io::Result<()> {
        // The queue time of the oldest answer in the last batch, for the `reply` stage metric.
        let mut answered_at = None;
        loop {
            self.fire_timers();
            let is_starved = self.advance();
            self.trim_large_buffers();
            let reads_ahead = self.read_ahead();
            if let Some(since) = answered_at.take() {
                let elapsed = clock::now().since(since);
                self.node.local.metrics.stages.reply.observe(elapsed);
            }
            let unread = self.unread();
            if self.connection.is_finished() && unread == 0 {
                if self.connection.awaits_rdb_file() {
                    // Boxed, so that the download's state does not enlarge every session.
                    Box::pin(rdb_download::send(&mut self.socket, &self.node)).await?;
                    return self.close().await;
                }
                return Ok(());
            }
            if self.is_at_eof && is_starved && unread == 0 && self.is_drained() {
                return Ok(());
            }
            if self.output.is_stalled() {
                warn!(
                    id = self.connection.id(),
                    unread, "client disconnected: not reading replies"
                );
                return Ok(());
            }
            let admits_input = self.admit_input();
            if admits_input && self.request_quota.is_stalled() {
                warn!(id = self.connection.id(), "client disconnected: stalled in a large request");
                return Ok(());
            }
            let close_at = self.close_at(unread);
            if close_at.is_some_and(|at| at <= Instant::now()) {
                if self.is_socket_empty()? {
                    return self.close().await;
                }
                continue;
            }
            let blocked_until = self.connection.deadline().map(clock::timer_at);
            let idle_at = self.idle_deadline();
            if idle_at.is_some_and(|at| at <= clock::now()) {
                // Check the socket first: the node itself may have been too busy to read.
                if self.can_accept() && !self.is_socket_empty()? {
                    continue;
                }
                debug!(id = self.connection.id(), "closing an idle client");
                return Ok(());
            }
            let deadlines = [
                close_at,
                self.output.stall_check_at(),
                self.request_quota.poll_at(),
                blocked_until,
                idle_at.map(clock::timer_at),
            ];
            let wake_at = deadlines.into_iter().flatten().min();
            let closes_on_input = close_at.is_some() && self.closes_on_next_command();
            let reads = (admits_input || reads_ahead) && !self.is_at_eof;
            self.reserve_input();
            self.outbox.gauges.update(&mut self.connection, &self.input, unread, reads);
            let is_usable = !(self.is_at_eof && self.output.is_broken());
            let input = reads.then_some(&mut self.input);
            let writes = unread > 0 && !self.connection.is_output_held();
            // Each arm only records its event. The top of the loop does the follow-up work for all
            // of them.
            tokio::select! {
                ready = self.socket.ready(input, writes), if is_usable => match ready {
                    Ok(Ready::Read(0)) => self.end_input(),
                    Ok(Ready::Read(_)) if closes_on_input => return self.close().await,
                    Ok(Ready::Read(bytes)) => self.record_input(bytes),
                    Ok(Ready::Writable) => {}
                    Err(error) => {
                        debug!(id = self.connection.id(), %error, "connection failed");
                        self.output.discard();
                        self.end_input();
                    }
                },
                () = sleep_until(wake_at), if wake_at.is_some() => {}
                () = self.writes.reservation.granted(), if self.writes.reservation.is_pending() => {}
                () = self.output.acquire_permit(), if self.output.waits_for_permit() => {}
                () = self.request_quota.turn.granted(), if self.request_quota.turn.is_pending() => {}
                () = self.trim_timer.fired() => self.trim_buffers(),
                () = self.outbox.arrived() => {
                    let drained = self.outbox.take(&mut self.answers, &mut self.messages);
                    if !drained.is_open {
                        return Ok(());
                    }
                    let has_pushes = !self.messages.is_empty() || !drained.monitor_output.is_empty();
                    if has_pushes && self.output.adds_to_overload() {
                        let id = self.connection.id();
                        warn!(id, unread, "subscriber disconnected: too much unread output on the node");
                        return Ok(());
                    }
                    answered_at = drained.oldest_at;
                    self.connection.set_clock(drained.oldest_at.unwrap_or_default());
                    self.has_deferred_reads = drained.has_deferred;
                    let before = self.requests.len();
                    let mut answers = std::mem::take(&mut self.answers);
                    answers.drain(..).for_each(|(ticket, delivery)| self.deliver(ticket, delivery));
                    self.answers = answers;
                    self.has_messages |= has_pushes;
                    self.connection.output().extend_from_slice(&drained.monitor_output);
                    self.messages.drain(..).for_each(|message| self.connection.write_push(&message));
                    if let Some(with_error) = drained.unblocked {
                        let requests = &mut self.requests;
                        self.connection.client_unblock(with_error, &*self.node, requests);
                    }
                    self.writes.add(&self.requests[before..]);
                    self.writes.finish_batch(&self.node.connections.flow, clock::now());
                    self.reset_drain_timer();
                }
            }
        }
    }

    fn end_input(&mut self) {
        self.is_at_eof = true;
        self.connection.end_input();
    }

    /// Returns whether every accepted command has been answered.
    fn is_drained(&self) -> bool {
        self.connection.is_idle() && self.connection.accepts()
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

    /// Frees large buffers that have drained, and schedules a trim of all others.
    fn trim_large_buffers(&mut self) {
        if self.input_peak.is_enlarged() || self.output_peak.is_enlarged() {
            self.input_peak.trim_large(&mut self.input);
            self.output_peak.trim_large(self.connection.output());
            self.args.shrink_to(ARGS_CAPACITY_MAX);
            self.trim_timer.start();
        }
    }

    /// Frees the unused capacity of all buffers and queues.
    fn trim_buffers(&mut self) {
        self.input_peak.trim(&mut self.input);
        self.output_peak.trim(self.connection.output());
        self.connection.shrink_to_fit();
        self.outbox.shrink_to_fit();
        self.writes.shrink_to_fit();
        self.args.shrink_to_fit();
        self.answers.shrink_to_fit();
        self.messages.shrink_to_fit();
        if !self.connection.is_idle() {
            self.trim_timer.start();
        }
    }

    /// Makes room for the next read. Requests in flight share the input buffer, so reserving
    /// allocates a new one. Small requests therefore use up half of it first.
    fn reserve_input(&mut self) {
        let missing = self.parser.bytes_missing(&self.input).min(READ_BYTES_MAX);
        if self.input.capacity() - self.input.len() < missing.max(READ_BYTES / 2) {
            self.input.reserve(missing.max(READ_BYTES));
        }
    }

    /// Passes an answer to the connection, or defers it if it does not fit now.
    fn deliver(&mut self, ticket: u64, delivery: Delivery) {
        let bytes_max = self.node.local.settings.output_bytes_max;
        let (answer, bytes) = match delivery {
            Delivery::Answer(answer) => {
                let bytes = answer_bytes(&answer);
                (Some(answer), bytes)
            }
            Delivery::Discarded(bytes) => (None, bytes),
        };
        let free_bytes = self.free_reply_bytes();
        self.writes.complete(ticket);
        let fits = answer.is_some() && self.deferred.admits(ticket, bytes, free_bytes);
        if !fits && bytes <= bytes_max && self.deferred.defer(ticket, bytes) {
            return;
        }
        self.deferred.complete(ticket);
        let answer = answer.unwrap_or_else(|| Answer::Reply(reply_too_large(bytes, bytes_max)));
        self.connection.answer(ticket, answer, &*self.node, &mut self.requests);
    }

    fn free_reply_bytes(&mut self) -> usize {
        self.node.local.settings.output_bytes_max.saturating_sub(self.unread())
    }

    /// Retries the requests whose replies were deferred, once the client has read enough.
    fn fetch_deferred(&mut self) {
        if self.deferred.is_empty() || self.unread() >= self.output.allowance() {
            return;
        }
        let free_bytes = self.free_reply_bytes();
        let retries = self.deferred.fetch(free_bytes);
        if !retries.is_empty() {
            self.node
                .local
                .events
                .send(Input::Retries { connection: self.connection.id(), retries });
        }
    }

    /// Fires the timers of a waiting command.
    fn fire_timers(&mut self) {
        let before = self.requests.len();
        self.connection.tick(&*self.node, &mut self.requests);
        // A pending `AUTH` may have completed.
        self.parser.set_authenticated(self.connection.is_authenticated());
        self.writes.add(&self.requests[before..]);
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

    /// Parses input, writes output and submits requests until no more progress is possible. Runs
    /// after every event, because both an answer and a written reply can unblock input. Returns
    /// whether no complete request remains.
    fn advance(&mut self) -> bool {
        loop {
            let is_starved = self.parse();
            // Most replies to local commands fit in the socket buffer immediately.
            let unread = self.unread();
            self.outbox.gauges.record_output_peak(unread, self.connection.clock());
            self.output_peak.record(self.connection.output());
            if self.connection.release_output(&*self.node) {
                self.output.write(&mut self.socket, self.connection.output());
            }
            let written = unread - self.unread();
            self.node.local.metrics.statistics.count_output(written);
            if written > 0 {
                self.active_at = clock::now();
            }
            self.report_unread();
            self.fetch_deferred();
            self.submit();
            if self.output.is_broken() {
                self.connection.end_input();
            }
            if is_starved || !self.can_accept() {
                return is_starved;
            }
        }
    }

    /// Returns the reply bytes not yet written to the socket.
    fn unread(&mut self) -> usize {
        self.output.len() + self.connection.output().len()
    }

    /// Returns whether the connection can accept another command.
    fn can_accept(&mut self) -> bool {
        self.connection.accepts()
            && !self.writes.reservation.is_pending()
            && self.deferred.is_empty()
            && self.unread() < self.output.allowance()
    }

    /// Returns when to close the connection for shutdown, or `None` if it is busy or the node is
    /// not shutting down.
    fn close_at(&mut self, unread: usize) -> Option<Instant> {
        if !self.node.local.registry.is_closing() {
            return None;
        }
        let now = Instant::now();
        let (since, quiet_since) = *self.closing.get_or_insert((now, now));
        let is_idle = unread == 0 && self.input.is_empty() && self.connection.is_idle();
        let expects_input = self.connection.is_in_transaction() || self.closes_on_next_command();
        let quiet = if expects_input { DRAIN_BUSY_MAX } else { DRAIN_IDLE };
        is_idle.then(|| (since + DRAIN_BUSY_MAX).min(quiet_since + quiet))
    }

    /// Returns when the `timeout` setting closes the connection. As in Redis, subscribers, monitors
    /// and clients waiting for a reply are exempt.
    fn idle_deadline(&self) -> Option<kontiki_types::Instant> {
        let timeout = self.node.local.settings.idle_timeout();
        let is_exempt = || {
            let client = self.connection.description();
            client.is_monitor
                || client.subscriptions != [0; 3]
                || self.connection.is_blocked()
                || !self.connection.is_idle()
        };
        (!timeout.is_zero() && !is_exempt()).then(|| self.active_at + timeout)
    }

    /// Returns whether to close the connection on its next command during shutdown, so that the
    /// client retries on another node.
    fn closes_on_next_command(&mut self) -> bool {
        !self.connection.is_in_transaction()
            && self.connection.is_cluster_library_connection(&*self.node)
    }

    /// Records that `bytes` of input were received.
    fn record_input(&mut self, bytes: usize) {
        self.input_peak.record(&self.input);
        self.active_at = clock::now();
        self.connection.set_clock(self.active_at);
        self.node.local.metrics.statistics.count_input(bytes);
        self.reset_drain_timer();
    }

    /// Restarts the shutdown idle timer.
    fn reset_drain_timer(&mut self) {
        if let Some((_, quiet_since)) = &mut self.closing {
            *quiet_since = Instant::now();
        }
    }

    /// Returns whether the socket is empty. Any input that this reads needs a reply, so the
    /// connection is then not idle.
    fn is_socket_empty(&mut self) -> io::Result<bool> {
        self.input.reserve(READ_BYTES);
        match self.socket.try_read(&mut self.input) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => {
                self.record_input(bytes);
                Ok(false)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Half-closes the connection, then waits up to [`LINGER`] for the client to close it.
    async fn close(mut self) -> io::Result<()> {
        self.socket.shutdown().await?;
        let _ = tokio::time::timeout(LINGER, async {
            loop {
                self.input.clear();
                self.input.reserve(READ_BYTES);
                match self.socket.ready(Some(&mut self.input), false).await {
                    Ok(Ready::Read(1..) | Ready::Writable) => {}
                    Ok(Ready::Read(0)) | Err(_) => return,
                }
            }
        })
        .await;
        Ok(())
    }

    /// Parses and dispatches as many buffered requests as allowed. Returns whether no complete
    /// request remains.
    fn parse(&mut self) -> bool {
        let is_starved = self.parse_all();
        let before = self.requests.len();
        self.connection.uncork(&*self.node, &mut self.requests);
        self.writes.add(&self.requests[before..]);
        // The arguments reference the input buffer, and would prevent its reuse.
        self.args.clear();
        is_starved
    }

    fn parse_all(&mut self) -> bool {
        while self.can_accept() && self.connection.output().len() < OUTPUT_BYTES {
            match self.parser.parse(&mut self.input, &mut self.args) {
                RequestParse::Incomplete => return true,
                RequestParse::Request => {
                    let hot_keys = &self.node.local.recorder.hot_keys;
                    if hot_keys.is_sampling() && self.connection.is_authenticated() {
                        hot_keys.observe(self.connection.description().database, &self.args);
                    }
                    if !self.input.is_empty() {
                        self.connection.cork();
                    }
                    let before = self.requests.len();
                    self.connection.command(&self.args, &*self.node, &mut self.requests);
                    self.parser.set_authenticated(self.connection.is_authenticated());
                    self.writes.add(&self.requests[before..]);
                }
                RequestParse::Invalid(error) => {
                    self.connection.protocol_error(&error.to_string());
                    return true;
                }
            }
        }
        false
    }

    /// Reports the unread bytes, and resubmits deferred reads if there is space.
    fn report_unread(&mut self) {
        let unread = self.unread();
        if !self.output.report(unread) && !self.has_deferred_reads && !self.has_messages {
            return;
        }
        (self.has_deferred_reads, self.has_messages) = (false, false);
        let reads = self.outbox.report_unread(unread, self.output.allowance());
        if !reads.is_empty() {
            self.node.local.events.send(Input::DeferredReads(reads));
        }
    }

    /// Submits the pending requests to the event loop as one batch, if flow control admits them.
    fn submit(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        let at = clock::now();
        if !self.writes.try_submit(&self.node.connections.flow, at) {
            return;
        }
        let connection = self.connection.id();
        self.deferred.track(&self.requests);
        // The next batch is likely to be as large as this one.
        let next = Vec::with_capacity(self.requests.len().min(BATCH_CAPACITY_MAX));
        let requests = std::mem::replace(&mut self.requests, next);
        self.node.local.events.send(Input::Requests { connection, requests, at });
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut requests = Vec::new();
        self.connection.cancel_blocking(&mut requests);
        if !requests.is_empty() {
            let connection = self.connection.id();
            self.node.local.events.send(Input::Requests { connection, requests, at: clock::now() });
        }
    }
}
