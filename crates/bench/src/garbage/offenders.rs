//! Misbehaving client connections.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_resp::encode_request;

use super::witness::BIG_KEY;
use super::{GarbageOptions, http2, noise};
use crate::random::Random;

/// Connect and write timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// One in this many connections briefly waits for a reply.
const READ_EVERY: u64 = 16;
const READ_TIMEOUT: Duration = Duration::from_millis(20);

/// Maximum request bytes sent by a client that never reads.
const UNREAD_BYTES_MAX: u64 = 16 << 20;

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, CALL_TIMEOUT)?;
    stream.set_write_timeout(Some(CALL_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Opens connections that stall mid-request, alternating between the two ports.
pub(super) fn half_open(resp: SocketAddr, grpc: SocketAddr, count: usize) -> Vec<TcpStream> {
    const RESP_PREFIXES: &[&[u8]] = &[
        b"",
        b"*",
        b"*3\r\n$3\r\nSE",
        b"*1048576\r\n$8388608\r\nabc",
        b"PIN",
        b"ECHO \"",
        b"*2\r\n",
    ];
    let grpc_prefixes = [
        Vec::new(),
        http2::PREFACE[..10].to_vec(),
        http2::opening(),
        http2::call("/kontiki.v1.Kv/Get", &[0; 100])[..120].to_vec(),
    ];
    let mut open = Vec::new();
    for nth in 0..count {
        let (address, prefix) = match nth % 2 {
            0 => (resp, RESP_PREFIXES[nth / 2 % RESP_PREFIXES.len()]),
            _ => (grpc, grpc_prefixes[nth / 2 % grpc_prefixes.len()].as_slice()),
        };
        // The server is allowed to refuse or close these connections.
        let Ok(mut stream) = connect(address) else { continue };
        let _ = stream.write_all(prefix);
        open.push(stream);
    }
    open
}

/// Sends requests to both ports without reading the replies, until `stop` is set. Returns the bytes
/// sent.
pub(super) fn never_read(
    resp: SocketAddr,
    grpc: SocketAddr,
    unread: usize,
    password: Option<&str>,
    stop: &AtomicBool,
) -> u64 {
    let mut request = Vec::new();
    encode_request(&mut request, &["GET", BIG_KEY]);
    let mut opening = Vec::new();
    if let Some(password) = password {
        encode_request(&mut opening, &["AUTH", password]);
    }
    let mut ping = Vec::new();
    http2::frame(&mut ping, http2::PING, 0, 0, &[7; 8]);
    // Keep both connections open to check that unread replies use bounded server memory.
    let flooded_resp = flood(resp, &opening, &request, unread as u64, stop);
    let flooded_grpc = flood(grpc, &http2::opening(), &ping, u64::MAX, stop);
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(10));
    }
    let sent = |flooded: Option<(TcpStream, u64)>| flooded.map_or(0, |(_, bytes)| bytes);
    sent(flooded_resp) + sent(flooded_grpc)
}

fn flood(
    address: SocketAddr,
    opening: &[u8],
    request: &[u8],
    count: u64,
    stop: &AtomicBool,
) -> Option<(TcpStream, u64)> {
    let mut stream = connect(address).ok()?;
    stream.write_all(opening).ok()?;
    let mut sent = 0;
    for _ in 0..count {
        let is_done = stop.load(Ordering::Relaxed) || sent >= UNREAD_BYTES_MAX;
        // The server may apply backpressure or disconnect. Both are acceptable.
        if is_done || stream.write_all(request).is_err() {
            break;
        }
        sent += request.len() as u64;
    }
    Some((stream, sent))
}

/// Sends the malformed inputs, up to three per connection. Returns the number sent and the number
/// of failed connection attempts.
pub(super) fn send_malformed(
    resp: SocketAddr,
    grpc: SocketAddr,
    options: &GarbageOptions,
    deadline: Instant,
) -> (u64, u64) {
    let mut random = Random::new(options.seed);
    let (mut sent, mut refused) = (0, 0);
    while sent < options.count && Instant::now() < deadline {
        let to_resp = random.below(2) == 0;
        let Ok(mut stream) = connect(if to_resp { resp } else { grpc }) else {
            refused += 1;
            std::thread::sleep(Duration::from_millis(1));
            continue;
        };
        for _ in 0..=random.below(3) {
            let bytes = match to_resp {
                true => noise::for_resp(&mut random),
                false => noise::for_grpc(&mut random),
            };
            sent += 1;
            // The previous input may have made the server disconnect.
            if stream.write_all(&bytes).is_err() || sent == options.count {
                break;
            }
        }
        if random.below(READ_EVERY) == 0 {
            let _ = stream.set_read_timeout(Some(READ_TIMEOUT));
            let _ = stream.read(&mut [0; 1024]);
        }
    }
    (sent, refused)
}
