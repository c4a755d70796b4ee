//! A reference Redis server, and a minimal RESP client.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kontiki_kv::Reply;
use kontiki_kv::command::format_f64;

/// A `redis-server` child process, killed on drop.
pub struct Server {
    process: Child,
    port: u16,
}

impl Server {
    /// Starts a server without persistence on a free loopback port. Returns `None` if Redis is not
    /// installed, which is a failure if `CI` is `true`.
    pub fn start() -> Option<Self> {
        for _ in 0..5 {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let process = Command::new("redis-server")
                .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
                .args([
                    "--save",
                    "",
                    "--appendonly",
                    "no",
                    "--proto-max-bulk-len",
                    "8mb",
                    "--databases",
                    "16",
                ])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn();
            let process = match process {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "install redis-server");
                    // The harness would hide `eprintln!`, since the test passes.
                    let _ = writeln!(std::io::stderr(), "SKIPPED: redis-server is not installed");
                    return None;
                }
                process => process.unwrap(),
            };
            let mut server = Self { process, port };
            if server.is_ready() {
                return Some(server);
            }
        }
        panic!("redis-server does not start");
    }

    /// Waits until the server responds. Returns false if it exits, for example because its port was
    /// taken.
    fn is_ready(&mut self) -> bool {
        let deadline = Instant::now() + Duration::from_secs(10);
        while Instant::now() < deadline {
            if self.process.try_wait().unwrap().is_some() {
                return false;
            }
            if TcpStream::connect(("127.0.0.1", self.port)).is_ok() {
                return true;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        false
    }

    pub fn connect(&self, protocol: Protocol) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut client = Client { stream: BufReader::new(stream) };
        let version = if protocol == Protocol::Resp3 { "3" } else { "2" };
        client.call(&[b"HELLO".as_slice(), version.as_bytes()]);
        client
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A RESP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
}

/// A connection to a server.
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Sends a request and returns its reply.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Frame {
        self.send(&[args]);
        self.receive()
    }

    /// Sends requests as a pipeline.
    pub fn send(&mut self, requests: &[&[impl AsRef<[u8]>]]) {
        let mut out = Vec::new();
        for args in requests {
            out.extend(format!("*{}\r\n", args.len()).into_bytes());
            for arg in args.iter().map(AsRef::as_ref) {
                out.extend(format!("${}\r\n", arg.len()).into_bytes());
                out.extend_from_slice(arg);
                out.extend_from_slice(b"\r\n");
            }
        }
        self.stream.get_mut().write_all(&out).unwrap();
    }

    /// Reads the next reply.
    pub fn receive(&mut self) -> Frame {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).unwrap();
        let text = &line[1..line.len() - 2];
        let number = || std::str::from_utf8(text).unwrap().parse::<i64>().unwrap();
        match line[0] {
            kind @ (b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(') => {
                Frame::Line(kind, text.to_vec())
            }
            kind if number() < 0 => Frame::Line(kind, text.to_vec()),
            kind @ (b'$' | b'=') => {
                let mut bytes = vec![0; number() as usize + 2];
                self.stream.read_exact(&mut bytes).unwrap();
                bytes.truncate(bytes.len() - 2);
                Frame::Bulk(kind, bytes)
            }
            kind @ b'%' => Frame::Many(kind, (0..2 * number()).map(|_| self.receive()).collect()),
            kind => Frame::Many(kind, (0..number()).map(|_| self.receive()).collect()),
        }
    }
}

/// A reply in its wire representation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frame {
    /// A single-line frame.
    Line(u8, Vec<u8>),
    /// A length-prefixed string.
    Bulk(u8, Vec<u8>),
    /// An aggregate of frames.
    Many(u8, Vec<Frame>),
}

impl Frame {
    /// Converts a reply to its wire representation.
    pub fn of(reply: &Reply, protocol: Protocol) -> Self {
        let resp3 = protocol == Protocol::Resp3;
        let of = |reply| Self::of(reply, protocol);
        match reply {
            Reply::Ok => Self::Line(b'+', b"OK".to_vec()),
            Reply::Simple(text) => Self::Line(b'+', text.as_bytes().to_vec()),
            Reply::Status(text) => Self::Line(b'+', text.to_vec()),
            Reply::Nil | Reply::NilArray if resp3 => Self::Line(b'_', Vec::new()),
            Reply::Nil => Self::Line(b'$', b"-1".to_vec()),
            Reply::NilArray => Self::Line(b'*', b"-1".to_vec()),
            Reply::Integer(number) => Self::Line(b':', number.to_string().into_bytes()),
            Reply::Bulk(bytes) | Reply::Verbatim(bytes) => Self::Bulk(b'$', bytes.to_vec()),
            Reply::Error(text) => Self::Line(b'-', text.to_vec()),
            Reply::Set(elements) if resp3 => Self::Many(b'~', elements.iter().map(of).collect()),
            Reply::Array(elements) | Reply::Set(elements) => {
                Self::Many(b'*', elements.iter().map(of).collect())
            }
            Reply::Boolean(value) => match (resp3, value) {
                (true, true) => Self::Line(b'#', b"t".to_vec()),
                (true, false) => Self::Line(b'#', b"f".to_vec()),
                (false, true) => Self::Line(b':', b"1".to_vec()),
                (false, false) => Self::Line(b'$', b"-1".to_vec()),
            },
            Reply::BigNumber(digits) if resp3 => Self::Line(b'(', digits.to_vec()),
            Reply::Decimal(digits) if resp3 => Self::Line(b',', digits.to_vec()),
            Reply::BigNumber(digits) | Reply::Decimal(digits) => Self::Bulk(b'$', digits.to_vec()),
            Reply::Double(number) => {
                let text = format_f64(*number).into_bytes();
                if resp3 { Self::Line(b',', text) } else { Self::Bulk(b'$', text) }
            }
            Reply::Keyed(pairs) if resp3 => {
                let flat = pairs.iter().flat_map(|(name, value)| [of(name), of(value)]);
                Self::Many(b'%', flat.collect())
            }
            Reply::Keyed(pairs) => {
                let pair = |(name, value)| Self::Many(b'*', vec![of(name), of(value)]);
                Self::Many(b'*', pairs.iter().map(|(name, value)| pair((name, value))).collect())
            }
            Reply::Pairs(pairs) if resp3 => {
                let pair = |(first, second)| Self::Many(b'*', vec![of(first), of(second)]);
                Self::Many(
                    b'*',
                    pairs.iter().map(|(first, second)| pair((first, second))).collect(),
                )
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) => {
                let kind = if resp3 { b'%' } else { b'*' };
                let flat = pairs.iter().flat_map(|(key, value)| [of(key), of(value)]);
                Self::Many(kind, flat.collect())
            }
        }
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Self::Line(b'-', _))
    }

    /// Returns the value of an integer frame.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Line(b':', text) => std::str::from_utf8(text).ok()?.parse().ok(),
            _ => None,
        }
    }

    /// Returns the elements of an aggregate frame.
    pub fn elements(&self) -> &[Frame] {
        match self {
            Self::Many(_, elements) => elements,
            _ => &[],
        }
    }

    /// Sorts the elements of an aggregate frame.
    pub fn sorted(mut self) -> Self {
        if let Self::Many(_, elements) = &mut self {
            elements.sort();
        }
        self
    }
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Line(kind, bytes) | Self::Bulk(kind, bytes) => {
                write!(f, "{}{}", *kind as char, bytes.escape_ascii())
            }
            Self::Many(kind, elements) => {
                write!(f, "{}", *kind as char)?;
                f.debug_list().entries(elements).finish()
            }
        }
    }
}
