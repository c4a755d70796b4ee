//! A minimal blocking HTTP/1.1 client.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// An HTTP response with a text body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body, without transfer encoding.
    pub body: String,
}

/// Sends a `GET` on a new connection. `timeout` applies to the connect and to each read.
pub fn get(address: impl ToSocketAddrs, path: &str, timeout: Duration) -> io::Result<Response> {
    Connection::open(address, timeout)?.request("GET", path, "Connection: close", "")
}

/// A persistent connection to one server.
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Connects to a server. `timeout` applies to the connect and to each read.
    pub fn open(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Self> {
        let address = address.to_socket_addrs()?.next().ok_or(ErrorKind::AddrNotAvailable)?;
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a `POST` and waits for the response.
    pub fn post(&mut self, path: &str, body: &str) -> io::Result<Response> {
        self.request("POST", path, &format!("Content-Length: {}", body.len()), body)
    }

    fn request(
        &mut self,
        method: &str,
        path: &str,
        header: &str,
        body: &str,
    ) -> io::Result<Response> {
        let stream = self.0.get_mut();
        let host = stream.peer_addr()?;
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n{header}\r\n\r\n{body}");
        stream.write_all(request.as_bytes())?;
        read_response(&mut self.0)
    }
}

fn read_response(reader: &mut impl BufRead) -> io::Result<Response> {
    let status_line = read_line(reader)?;
    let status = status_line.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or_else(|| malformed(&status_line))?;

    let (mut length, mut is_chunked) = (None, false);
    loop {
        let header = read_line(reader)?.to_ascii_lowercase();
        match header.split_once(':').map(|(name, value)| (name, value.trim())) {
            Some(("content-length", value)) => {
                length = Some(value.parse().map_err(|_| malformed(&header))?);
            }
            Some(("transfer-encoding", "chunked")) => is_chunked = true,
            Some(_) => {}
            None => break,
        }
    }

    let mut body = Vec::new();
    match length {
        _ if is_chunked => read_chunks(reader, &mut body)?,
        Some(length) => read_bytes(reader, length, &mut body)?,
        None => drop(reader.read_to_end(&mut body)?),
    }
    Ok(Response { status, body: String::from_utf8_lossy(&body).into_owned() })
}

/// Decodes a chunked body (RFC 9112, section 7.1).
fn read_chunks(reader: &mut impl BufRead, body: &mut Vec<u8>) -> io::Result<()> {
    loop {
        let line = read_line(reader)?;
        let length = u64::from_str_radix(&line, 16).map_err(|_| malformed(&line))?;
        read_bytes(reader, length, body)?;
        // Skip the chunk's line ending. After the last chunk, this also skips any trailers.
        while !read_line(reader)?.is_empty() {}
        if length == 0 {
            return Ok(());
        }
    }
}

fn read_bytes(reader: &mut impl BufRead, length: u64, body: &mut Vec<u8>) -> io::Result<()> {
    if (reader.take(length).read_to_end(body)? as u64) < length {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    Ok(line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?.to_owned())
}

fn malformed(line: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("malformed HTTP response: {line:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZED: &str = "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\nkontiki";
    const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
                           3\r\nkon\r\n4\r\ntiki\r\n0\r\n\r\n";

    #[test]
    fn reads_consecutive_responses() {
        let responses = [SIZED, CHUNKED, "HTTP/1.0 503 Unavailable\r\n\r\nkontiki"].concat();
        let mut reader = responses.as_bytes();
        for status in [200, 200, 503] {
            let expected = Response { status, body: "kontiki".to_owned() };
            assert_eq!(read_response(&mut reader).unwrap(), expected);
        }
    }

    #[test]
    fn rejects_truncated_response() {
        for response in [SIZED, CHUNKED] {
            for end in 0..response.len() {
                assert!(read_response(&mut &response.as_bytes()[..end]).is_err(), "{end} bytes");
            }
        }
    }
}
