//! A blocking RESP2 and RESP3 client.
//!
//! A reply is read either as a [`Frame`], which preserves the wire representation for differential
//! tests, or as a [`Reply`], which is easier to match on.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Default read and write timeout. Longer than the server's request timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A connection to one server. It does not follow cluster redirects.
pub struct Client {
    stream: BufReader<TcpStream>,
    /// Encoded commands that have not been sent yet.
    queued: Vec<u8>,
}

impl Client {
    /// Connects within 2 s. Reads and writes time out after 20 s.
    pub fn connect(address: SocketAddr) -> io::Result<Self> {
        Self::new(TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?, IO_TIMEOUT)
    }

    /// Connects without a time limit. Reads and writes time out after `io_timeout`.
    pub fn connect_with(address: impl ToSocketAddrs, io_timeout: Duration) -> io::Result<Self> {
        Self::new(TcpStream::connect(address)?, io_timeout)
    }

    fn new(stream: TcpStream, io_timeout: Duration) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(io_timeout))?;
        stream.set_write_timeout(Some(io_timeout))?;
        Ok(Self { stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream), queued: Vec::new() })
    }

    /// Returns a second handle to the connection, for sending while another thread reads.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { stream: BufReader::new(self.stream.get_ref().try_clone()?), queued: Vec::new() })
    }

    /// Sends one command and waits for its reply.
    pub fn call(&mut self, args: &[&str]) -> io::Result<Reply> {
        self.send(args)?;
        self.read_reply()
    }

    /// Sends one command, after any queued ones, without reading a reply.
    pub fn send(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
        encode(args, &mut self.queued);
        self.flush()
    }

    /// Sends unencoded bytes, after any queued commands.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.queued.extend_from_slice(bytes);
        self.flush()
    }

    /// Buffers a command until the next [`Client::flush`].
    pub fn queue(&mut self, args: &[&[u8]]) {
        encode(args, &mut self.queued);
    }

    /// Sends the queued commands as a pipeline.
    pub fn flush(&mut self) -> io::Result<()> {
        let result = self.stream.get_mut().write_all(&self.queued);
        self.queued.clear();
        result
    }

    /// Reads the next reply, which must be RESP2.
    pub fn read_reply(&mut self) -> io::Result<Reply> {
        self.read_frame()?.try_into()
    }

    /// Reads the next reply or push message.
    pub fn read_frame(&mut self) -> io::Result<Frame> {
        Frame::read(&mut self.stream)
    }

    /// Reads unparsed lines until they end with `marker`, which must end with a newline.
    pub fn read_through(&mut self, marker: &str) -> io::Result<String> {
        let mut bytes = Vec::new();
        while !bytes.ends_with(marker.as_bytes()) {
            if self.stream.read_until(b'\n', &mut bytes)? == 0 {
                return Err(connection_closed());
            }
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// Appends a RESP-encoded command to `out`.
pub fn encode(args: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args.iter().map(AsRef::as_ref) {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// A reply in its wire representation. Each variant starts with the RESP type byte.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frame {
    /// A single-line frame, including RESP2's nulls `$-1` and `*-1`.
    Line(u8, Vec<u8>),
    /// A length-prefixed string.
    Bulk(u8, Vec<u8>),
    /// An array, set, push message or map. A map's keys and values alternate.
    Aggregate(u8, Vec<Frame>),
}

impl Frame {
    fn read(reader: &mut impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        reader.read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") {
            return Err(connection_closed());
        }
        let header = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first);
        let (&kind, text) = header.ok_or_else(|| invalid_reply(&line))?;
        let length = match kind {
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => None,
            b'$' | b'=' | b'*' | b'~' | b'>' | b'%' => {
                usize::try_from(parse_integer(text).ok_or_else(|| invalid_reply(&line))?).ok()
            }
            _ => return Err(invalid_reply(&line)),
        };
        match (kind, length) {
            (_, None) => Ok(Self::Line(kind, text.to_vec())),
            (b'$' | b'=', Some(length)) => {
                let mut bytes = vec![0; length + 2];
                reader.read_exact(&mut bytes)?;
                bytes.truncate(length);
                Ok(Self::Bulk(kind, bytes))
            }
            (_, Some(length)) => {
                let count = if kind == b'%' { 2 * length } else { length };
                let elements = (0..count).map(|_| Self::read(reader));
                Ok(Self::Aggregate(kind, elements.collect::<io::Result<_>>()?))
            }
        }
    }

    /// Returns the frame's first line without the line ending, such as `+OK`, `$5` or `*2`.
    pub fn header(&self) -> String {
        match self {
            Self::Line(kind, text) => format!("{}{}", *kind as char, String::from_utf8_lossy(text)),
            Self::Bulk(kind, bytes) => format!("{}{}", *kind as char, bytes.len()),
            Self::Aggregate(b'%', elements) => format!("%{}", elements.len() / 2),
            Self::Aggregate(kind, elements) => format!("{}{}", *kind as char, elements.len()),
        }
    }

    /// Returns whether this is an error reply.
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Line(b'-', _))
    }

    /// Returns the value of an integer frame.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Line(b':', text) => parse_integer(text),
            _ => None,
        }
    }

    /// Returns the elements of an aggregate frame.
    pub fn elements(&self) -> &[Frame] {
        match self {
            Self::Aggregate(_, elements) => elements,
            _ => &[],
        }
    }

    /// Sorts the elements of an aggregate frame.
    pub fn sorted(mut self) -> Self {
        if let Self::Aggregate(_, elements) = &mut self {
            elements.sort();
        }
        self
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(kind, bytes) | Self::Bulk(kind, bytes) => {
                write!(f, "{}{}", *kind as char, bytes.escape_ascii())
            }
            Self::Aggregate(kind, elements) => {
                write!(f, "{}", *kind as char)?;
                f.debug_list().entries(elements).finish()
            }
        }
    }
}

/// A decoded RESP2 reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// A simple string.
    Status(String),
    /// An error message, starting with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Vec<u8>),
    /// A null string or null array.
    Nil,
    /// An array.
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns whether this is `+OK`.
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Status(status) if status == "OK")
    }
}

impl TryFrom<Frame> for Reply {
    type Error = io::Error;

    fn try_from(frame: Frame) -> io::Result<Self> {
        if let Some(integer) = frame.integer() {
            return Ok(Self::Integer(integer));
        }
        let to_string = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        match frame {
            Frame::Line(b'+', text) => Ok(Self::Status(to_string(&text))),
            Frame::Line(b'-', text) => Ok(Self::Error(to_string(&text))),
            Frame::Line(b'$' | b'*', _) => Ok(Self::Nil),
            Frame::Bulk(b'$', bytes) => Ok(Self::Bulk(bytes)),
            Frame::Aggregate(b'*', elements) => {
                elements.into_iter().map(Self::try_from).collect::<io::Result<_>>().map(Self::Array)
            }
            other => Err(invalid_reply(other.header().as_bytes())),
        }
    }
}

fn parse_integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn connection_closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")
}

fn invalid_reply(line: &[u8]) -> io::Error {
    let start = line[..line.len().min(80)].escape_ascii();
    io::Error::new(ErrorKind::InvalidData, format!("invalid reply: \"{start}\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::TcpListener;

    fn parse(bytes: &str) -> io::Result<Frame> {
        Frame::read(&mut bytes.as_bytes())
    }

    #[test]
    fn pipelines_commands_and_reads_replies() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = Client::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();

        client.queue(&[b"GET", b"k"]);
        client.send_raw(b"PING\r\n").unwrap();
        let expected = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n";
        let mut received = vec![0; expected.len()];
        server.read_exact(&mut received).unwrap();
        assert_eq!(received, expected);

        server.write_all(b"+OK\r\n-ERR no\r\n$2\r\nhi\r\n$-1\r\n*2\r\n:1\r\n$0\r\n\r\n").unwrap();
        drop(server);
        let mut next = || client.read_reply().unwrap();
        assert!(next().is_ok());
        assert_eq!(next(), Reply::Error("ERR no".to_owned()));
        assert_eq!(next(), Reply::Bulk(b"hi".to_vec()));
        assert_eq!(next(), Reply::Nil);
        assert_eq!(next(), Reply::Array(vec![Reply::Integer(1), Reply::Bulk(Vec::new())]));
        assert_eq!(client.read_reply().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn parses_resp3_frames() {
        let map = parse("%2\r\n+a\r\n_\r\n=5\r\ntxt:x\r\n~1\r\n,1.5\r\n").unwrap();
        assert_eq!(format!("{map:?}"), "%[+a, _, =txt:x, ~[,1.5]]");
        assert_eq!(map.header(), "%2");
        assert!(Reply::try_from(map).is_err());
    }

    #[test]
    fn rejects_truncated_and_malformed_frames() {
        for bytes in ["", "+OK", "$5\r\nab", "*2\r\n:1\r\n"] {
            assert_eq!(parse(bytes).unwrap_err().kind(), ErrorKind::UnexpectedEof, "{bytes:?}");
        }
        for bytes in ["\r\n", "+OK\n", "$x\r\n", "?1\r\n"] {
            assert_eq!(parse(bytes).unwrap_err().kind(), ErrorKind::InvalidData, "{bytes:?}");
        }
    }
}
