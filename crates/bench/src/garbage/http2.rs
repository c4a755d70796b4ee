//! Minimal HTTP/2 and gRPC framing, for building malformed requests.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The HTTP/2 client connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// RPC paths to exercise. Excludes RPCs that would reconfigure the cluster if a message happened to
/// be valid.
pub(super) const PATHS: &[&str] = &[
    "/kontiki.v1.Kv/OpenSession",
    "/kontiki.v1.Kv/Get",
    "/kontiki.v1.Kv/Set",
    "/kontiki.v1.Kv/Batch",
    "/kontiki.v1.Kv/Transaction",
    "/kontiki.v1.Kv/Nothing",
    "/kontiki.v1.Admin/ClusterStatus",
    "/kontiki.v1.Admin/Hello",
    "/kontiki.v1.Peer/Exchange",
];

/// Appends a frame.
pub(super) fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    // The length field has 24 bits, which is enough for these payloads.
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Returns the connection preface followed by an empty SETTINGS frame.
pub(super) fn opening() -> Vec<u8> {
    let mut out = PREFACE.to_vec();
    frame(&mut out, SETTINGS, 0, 0, &[]);
    out
}

/// Encodes a connection with one unary call on stream 1. `message` need not be valid.
pub(super) fn call(path: &str, message: &[u8]) -> Vec<u8> {
    let mut headers = Vec::new();
    // HPACK static table entries 3 and 6: method POST, scheme http.
    headers.extend_from_slice(&[0x83, 0x86]);
    for (name, value) in [
        (":path", path),
        (":authority", "garbage"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        header(&mut headers, name, value);
    }
    let mut body = vec![0];
    body.extend_from_slice(&(message.len() as u32).to_be_bytes());
    body.extend_from_slice(message);
    let mut out = opening();
    frame(&mut out, HEADERS, END_HEADERS, 1, &headers);
    frame(&mut out, DATA, END_STREAM, 1, &body);
    out
}

/// Appends a literal header field without indexing. Name and value must be shorter than 127 bytes.
fn header(out: &mut Vec<u8>, name: &str, value: &str) {
    out.push(0);
    for text in [name, value] {
        out.push(text.len() as u8);
        out.extend_from_slice(text.as_bytes());
    }
}

/// Checks that the server replies to a valid preface with a SETTINGS frame.
pub(super) fn check_handshake(address: SocketAddr) -> io::Result<()> {
    let timeout = Duration::from_secs(5);
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(&opening())?;
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    match head[3] {
        SETTINGS => Ok(()),
        other => Err(io::Error::other(format!("expected SETTINGS, got frame type {other}"))),
    }
}
