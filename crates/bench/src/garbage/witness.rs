//! The witness: a well-behaved client that checks the server during the test.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kontiki_resp::{Reply, ReplyParse, ReplyParser, encode_request};

use super::GarbageReport;

/// Key of the large value requested by the client that never reads.
pub(super) const BIG_KEY: &str = "garbage:big";
const BIG_VALUE_BYTES: usize = 1 << 20;

/// A key used only by the witness.
const WITNESS_KEY: &str = "garbage:witness";

/// Reply timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between rounds, so that the witness adds negligible load.
const PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Witness {
    address: SocketAddr,
    password: Option<String>,
    stream: TcpStream,
    parser: ReplyParser,
    input: BytesMut,
}

/// Request statistics of the witness.
#[derive(Default)]
pub(super) struct WitnessStats {
    ops: u64,
    errors: u64,
    first_error: Option<String>,
    slowest: Duration,
}

impl Witness {
    /// Connects, authenticates and sends `PING`.
    pub(super) fn open(address: SocketAddr, password: Option<&str>) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let (parser, input) = (ReplyParser::default(), BytesMut::new());
        let password = password.map(str::to_owned);
        let mut witness = Self { address, password, stream, parser, input };
        if let Some(password) = witness.password.clone() {
            witness.call(&[b"AUTH", password.as_bytes()])?;
        }
        witness.call(&[b"PING"])?;
        Ok(witness)
    }

    pub(super) fn set_big_value(&mut self) -> io::Result<()> {
        let value = vec![b'x'; BIG_VALUE_BYTES];
        self.call(&[b"SET", BIG_KEY.as_bytes(), &value]).map(|_| ())
    }

    /// Writes a value and reads it back until `stop` is set. Reconnects after an error.
    pub(super) fn run(mut self, stop: &AtomicBool) -> WitnessStats {
        let mut stats = WitnessStats::default();
        for round in 0_u64.. {
            // On a busy machine, a short test can end before this thread is first scheduled.
            if round > 0 && stop.load(Ordering::Relaxed) {
                break;
            }
            let start = Instant::now();
            match self.round(&round.to_le_bytes()) {
                Ok(()) => stats.ops += 2,
                Err(error) => {
                    stats.errors += 1;
                    stats.first_error.get_or_insert_with(|| error.to_string());
                    if let Ok(reconnected) = Self::open(self.address, self.password.as_deref()) {
                        self = reconnected;
                    }
                }
            }
            stats.slowest = stats.slowest.max(start.elapsed() / 2);
            std::thread::sleep(PAUSE);
        }
        stats
    }

    fn round(&mut self, value: &[u8]) -> io::Result<()> {
        self.call(&[b"SET", WITNESS_KEY.as_bytes(), value])?;
        match self.call(&[b"GET", WITNESS_KEY.as_bytes()])? {
            Reply::Bulk(read) if read == value => Ok(()),
            other => Err(io::Error::other(format!("read {other:?} after writing {value:?}"))),
        }
    }

    fn call(&mut self, request: &[&[u8]]) -> io::Result<Reply> {
        let mut out = Vec::new();
        encode_request(&mut out, request);
        self.stream.write_all(&out)?;
        let mut chunk = [0; 16 * 1024];
        loop {
            match self.parser.parse(&mut self.input) {
                ReplyParse::Reply(Reply::Error(text)) => {
                    return Err(io::Error::other(String::from_utf8_lossy(&text).into_owned()));
                }
                ReplyParse::Reply(reply) => return Ok(reply),
                ReplyParse::Invalid(error) => return Err(io::Error::other(error)),
                ReplyParse::Incomplete => {}
            }
            match self.stream.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.input.extend_from_slice(&chunk[..read]),
            }
        }
    }
}

impl WitnessStats {
    pub(super) fn into_report(self, report: &mut GarbageReport) {
        report.witness_ops = self.ops;
        report.witness_errors = self.errors;
        report.witness_first_error = self.first_error;
        report.witness_max_ms = self.slowest.as_secs_f64() * 1e3;
    }
}
