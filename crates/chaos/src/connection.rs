//! The chaos clients' Redis connections, and the state that all clients share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::BytesMut;
use kontiki_resp::{Reply, ReplyParse, ReplyParser, encode_request};
use kontiki_sim::history::Request;
use kontiki_sim::random::Random;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::load::{self, Role};

pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which a request on an open connection counts as hung. It exceeds the longest wait
/// at a leader, plus several faults in a row.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// State shared by the clients of a workload.
#[derive(Clone)]
pub(super) struct ClientContext {
    pub(super) addresses: Arc<Vec<SocketAddr>>,
    /// Origin of the history's timestamps.
    pub(super) start: Instant,
    pub(super) stop: Arc<AtomicBool>,
    /// Selects the active clients of each period.
    pub(super) seed: u64,
}

impl ClientContext {
    pub(super) fn new(addresses: Vec<SocketAddr>, seed: u64) -> Self {
        Self { addresses: Arc::new(addresses), start: Instant::now(), stop: Arc::default(), seed }
    }

    /// Returns the time in nanoseconds.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Waits until a client is active. Returns `false` once the workload is stopped.
    pub(super) async fn await_turn(&self, role: Role) -> bool {
        let period = load::PERIOD.as_nanos() as u64;
        while !self.is_stopped() && !role.is_active(self.seed, self.now() / period) {
            sleep(load::PERIOD / 10).await;
        }
        !self.is_stopped()
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Connects to a random node that answers. Returns `None` once the workload is stopped.
    pub(super) async fn connect(&self, random: &mut Random) -> Option<Connection> {
        while !self.is_stopped() {
            match Connection::open(*random.pick(&self.addresses)?).await {
                Ok(connection) => return Some(connection),
                Err(_) => sleep(RECONNECT_PAUSE).await,
            }
        }
        None
    }
}

pub(super) struct Connection {
    stream: TcpStream,
    parser: ReplyParser,
    input: BytesMut,
}

impl Connection {
    /// Connects to a proxy, which accepts even if its node is down.
    pub(super) async fn open_unchecked(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, parser: ReplyParser::default(), input: BytesMut::new() })
    }

    /// Connects, and checks that the node answers. That avoids needless unknown outcomes.
    pub(super) async fn open(address: SocketAddr) -> Result<Self> {
        let open = async {
            let mut connection = Self::open_unchecked(address).await?;
            connection.command(&["PING"]).await.map(|_| connection)
        };
        timeout(CONNECT_TIMEOUT, open).await?
    }

    /// Sends a pipeline. Returns `None` if the connection is broken.
    pub(super) async fn send(&mut self, requests: &[Request]) -> Option<()> {
        let mut out = Vec::new();
        for request in requests {
            match request {
                Request::Command(words) => encode_request(&mut out, words),
                Request::Transaction(commands) => {
                    encode_request(&mut out, &["MULTI"]);
                    commands.iter().for_each(|words| encode_request(&mut out, words));
                    encode_request(&mut out, &["EXEC"]);
                }
            }
        }
        self.stream.write_all(&out).await.ok()
    }

    /// Reads the reply to a request. For a transaction, that is the reply to `EXEC`.
    pub(super) async fn read_response(&mut self, request: &Request) -> Option<Reply> {
        if let Request::Transaction(commands) = request {
            for _ in 0..=commands.len() {
                self.read_reply().await?;
            }
        }
        self.read_reply().await
    }

    /// Runs a pipeline in a healthy cluster, where any error reply is a failure.
    pub(super) async fn pipeline(&mut self, requests: &[Request]) -> Result<Vec<Reply>> {
        let run = async {
            self.send(requests).await.context("the connection is broken")?;
            let mut replies = Vec::new();
            for request in requests {
                match self.read_response(request).await.context("the connection is broken")? {
                    Reply::Error(line) => bail!("{}", line.escape_ascii()),
                    reply => replies.push(reply),
                }
            }
            Ok(replies)
        };
        timeout(HANG_TIMEOUT, run).await.context("a request gets no reply")?
    }

    /// Like [`Connection::pipeline`], for one command.
    pub(super) async fn command(&mut self, words: &[&str]) -> Result<Reply> {
        Ok(self.pipeline(&[Request::command(words)]).await?.remove(0))
    }

    async fn read_reply(&mut self) -> Option<Reply> {
        loop {
            match self.parser.parse(&mut self.input) {
                ReplyParse::Reply(reply) => return Some(reply),
                ReplyParse::Invalid(_) => return None,
                ReplyParse::Incomplete => {
                    self.input.reserve(4096);
                    if self.stream.read_buf(&mut self.input).await.ok()? == 0 {
                        return None;
                    }
                }
            }
        }
    }
}
