//! A binary-safe client that sends one pipeline on a connection of its own.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kontiki_resp::{Reply, ReplyLimits, ReplyParse, ReplyParser};
use kontiki_testkit::resp;

use super::generator::Request;
use crate::support::TIMEOUT;

/// Splits a line into a request.
pub(super) fn words(line: &str) -> Request {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// Sends `requests` and QUIT, and returns all replies up to the end of the connection. This needs
/// no knowledge of how many replies a command has. Fails if the node is silent for `timeout`, or
/// violates the protocol.
pub(super) fn exchange(
    address: &str,
    requests: &[Request],
    timeout: Duration,
) -> io::Result<Vec<Reply>> {
    let mut out = Vec::new();
    for request in requests.iter().chain([&words("QUIT")]) {
        resp::encode(request, &mut out);
    }
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    // The pipeline itself may close the connection, as with QUIT or CLIENT KILL.
    let is_closed = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
    };
    stream.write_all(&out).or_else(|error| if is_closed(&error) { Ok(()) } else { Err(error) })?;

    let mut parser = ReplyParser::new(ReplyLimits { depth_max: 256, ..ReplyLimits::default() });
    let (mut buffer, mut chunk, mut replies) = (BytesMut::new(), vec![0; 64 << 10], Vec::new());
    loop {
        match parser.parse(&mut buffer) {
            ReplyParse::Reply(reply) => replies.push(reply),
            ReplyParse::Invalid(error) => {
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
            ReplyParse::Incomplete => match stream.read(&mut chunk) {
                Ok(0) => return Ok(replies),
                Ok(count) => buffer.extend_from_slice(&chunk[..count]),
                Err(error) if is_closed(&error) => return Ok(replies),
                Err(error) => return Err(error),
            },
        }
    }
}

/// Returns one reply for each request; `None` if one is missing, or is an error that a retry can
/// clear.
pub(super) fn try_all(address: &str, requests: &[Request]) -> Option<Vec<Reply>> {
    let mut replies = exchange(address, requests, TIMEOUT).ok()?;
    replies.pop();
    (replies.len() == requests.len() && !replies.iter().any(is_unavailable)).then_some(replies)
}

/// Returns whether a reply reports that the store did not answer in time.
pub(super) fn is_unavailable(reply: &Reply) -> bool {
    let codes = ["CLUSTERDOWN", "UNKNOWN", "TRYAGAIN", "LOADING"];
    matches!(reply, Reply::Error(line) if codes.iter().any(|code| line.starts_with(code.as_bytes())))
}

/// Returns whether any string in a reply contains `text`.
pub(super) fn contains(reply: &Reply, text: &str) -> bool {
    match reply {
        Reply::Simple(bytes)
        | Reply::Error(bytes)
        | Reply::Bulk(bytes)
        | Reply::Verbatim { text: bytes, .. } => String::from_utf8_lossy(bytes).contains(text),
        Reply::Array(all) | Reply::Set(all) | Reply::Push(all) => {
            all.iter().any(|element| contains(element, text))
        }
        Reply::Map(pairs) => {
            pairs.iter().any(|(key, value)| contains(key, text) || contains(value, text))
        }
        _ => false,
    }
}

/// Formats a pipeline for a report, with long arguments and repetitions abbreviated.
pub(super) fn abbreviate(requests: &[Request]) -> String {
    let arg = |arg: &Bytes| match arg.len() {
        0..=100 => format!("\"{}\"", arg.escape_ascii()),
        length => format!("\"{}\"({length} bytes)", arg[..16].escape_ascii()),
    };
    runs(requests, "; ", |request| runs(request, " ", arg))
}

fn runs<T: PartialEq>(items: &[T], separator: &str, show: impl Fn(&T) -> String) -> String {
    const SHOWN: usize = 24;
    let runs: Vec<&[T]> = items.chunk_by(T::eq).collect();
    let run = |run: &&[T]| match run.len() {
        1 => show(&run[0]),
        times => format!("{} x{times}", show(&run[0])),
    };
    let rest = (runs.len() > SHOWN).then(|| format!("... ({} in all)", items.len()));
    runs.iter().take(SHOWN).map(run).chain(rest).collect::<Vec<_>>().join(separator)
}
