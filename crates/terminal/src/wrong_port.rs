//! Diagnosis of an `--addr` that is not a gRPC address.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Result, bail};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The default distance from the Redis port to the gRPC port, and from that to the HTTP port.
const PORT_STEP: u16 = 100;

/// Rejects a Redis URL or a bare port. The error does not repeat the URL's password.
pub(crate) fn check_syntax(addr: &str) -> Result<()> {
    if let Ok(port) = addr.parse::<u16>() {
        bail!("--addr {port} has no host\nhint: write --addr 127.0.0.1:{port}");
    }
    let Some((scheme, rest)) = addr.split_once("://") else { return Ok(()) };
    if !["redis", "rediss", "valkey", "valkeys"].contains(&&*scheme.to_ascii_lowercase()) {
        return Ok(());
    }
    let (password, location) = match rest.rsplit_once('@') {
        Some((_, location)) => (", and put the password in KONTIKI_PASSWORD", location),
        None => ("", rest),
    };
    let location = location.split(['/', '?']).next().unwrap_or_default();
    let (host, port) = split_port(location).unwrap_or((location, 6379));
    bail!(
        "--addr takes a gRPC address, not a Redis URL\nhint: {}{password}",
        redis_hint(host, port)
    )
}

/// Sends a `PING` to an address that has failed as a gRPC port. Returns the cause and a hint if the
/// response is RESP or HTTP.
pub(crate) fn probe(addr: &str) -> Option<(&'static str, String)> {
    let (host, port) = split_port(addr)?;
    let connect = |address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).ok();
    let mut stream = addr.to_socket_addrs().ok()?.find_map(connect)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT)).ok()?;
    stream.write_all(b"PING\r\n\r\n").ok()?;
    let mut start = [0; 4];
    stream.read_exact(&mut start).ok()?;
    match &start {
        [b'+' | b'-', ..] => Some(("that is a Redis port", redis_hint(host, port))),
        b"HTTP" => {
            let port = port.checked_sub(PORT_STEP)?;
            let hint = format!("write --addr {host}:{port}, if the node has the default gRPC port");
            Some(("that is an HTTP port", hint))
        }
        _ => None,
    }
}

fn redis_hint(host: &str, port: u16) -> String {
    format!(
        "a Kontiki node's gRPC port is its Redis port + {PORT_STEP}, unless `listen-grpc` is set: \
         write --addr {host}:{}",
        port.saturating_add(PORT_STEP)
    )
}

fn split_port(addr: &str) -> Option<(&str, u16)> {
    let (host, port) = addr.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}
