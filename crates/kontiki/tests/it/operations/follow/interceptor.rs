//! A RESP proxy that holds each request until the test has decided its fate.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::process::Process;
use kontiki_testkit::resp::{self, Frame};

use crate::support::TIMEOUT;

/// The fate of a request.
#[derive(Clone, Copy)]
pub(super) enum Verdict {
    Forward,
    /// Closes the connection instead, which to the server is like the client's death.
    Disconnect,
    /// Replies like a server that is running a long script.
    Busy,
    /// Replies like a server whose ACL forbids the command.
    Forbid,
    /// Replies to `PSYNC` with a snapshot whose only key has an unknown type.
    UnknownSnapshot,
}

/// The start of a request as text, and the channel for its verdict.
type HeldRequest = (String, Sender<Verdict>);

pub(super) struct Interceptor {
    sender: Sender<HeldRequest>,
    requests: Receiver<HeldRequest>,
}

impl Interceptor {
    pub(super) fn new() -> Self {
        let (sender, requests) = channel();
        Self { sender, requests }
    }

    /// Returns a new address whose requests go to `destination`.
    pub(super) fn listen(&self, destination: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let (destination, sender) = (destination.to_owned(), self.sender.clone());
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                let (destination, sender) = (destination.clone(), sender.clone());
                thread::spawn(move || relay(&client, &destination, &sender));
            }
        });
        address
    }

    /// Passes the requests to `decide` until `process` exits. All earlier requests of a connection
    /// have been executed by then. Returns whether the process succeeded, and its output.
    pub(super) fn run(
        &self,
        mut process: Process,
        mut decide: impl FnMut(&str) -> Verdict,
    ) -> (bool, String) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            while let Ok((request, verdict)) = self.requests.recv_timeout(Duration::from_millis(1))
            {
                let _ = verdict.send(decide(&request));
            }
            if let Some(status) = process.exit_status() {
                let output = process.stdout() + &process.stderr();
                assert!(matches!(status.code(), Some(0 | 1)), "{status}: {output}");
                return (status.success(), output);
            }
            assert!(Instant::now() < deadline, "still running: {}", process.stderr());
        }
    }
}

/// Relays one request at a time, until either side closes its connection.
fn relay(mut client: &TcpStream, destination: &str, held: &Sender<HeldRequest>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut input = BufReader::new(client);
    let mut server = resp::Client::connect_with(destination, TIMEOUT)?;
    loop {
        let request = read_request(&mut input)?;
        let words = request.iter().take(2).map(|word| String::from_utf8_lossy(word));
        let (sender, verdict) = channel();
        let _ = held.send((words.collect::<Vec<_>>().join(" "), sender));
        let mut reply = Vec::new();
        match verdict.recv().unwrap_or(Verdict::Disconnect) {
            Verdict::Forward if request[0] == b"PSYNC" => {
                return relay_snapshot(client, destination);
            }
            Verdict::Forward => {
                server.send(&request)?;
                encode(&server.read_frame()?, &mut reply);
            }
            Verdict::Disconnect => return Ok(()),
            Verdict::Busy => reply.extend(b"-BUSY Redis is busy running a script.\r\n"),
            Verdict::Forbid => reply.extend(b"-NOPERM this user has no permissions\r\n"),
            Verdict::UnknownSnapshot => {
                reply.extend(b"+FULLRESYNC id 0\r\n$13\r\nREDIS0099\x63\x01k\xff");
            }
        }
        client.write_all(&reply)?;
    }
}

/// Relays a snapshot, which is no RESP frame. The server closes the connection behind it.
fn relay_snapshot(mut client: &TcpStream, destination: &str) -> io::Result<()> {
    let mut server = BufReader::new(TcpStream::connect(destination)?);
    server.get_ref().write_all(b"REPLCONF capa eof rdb-only 1\r\n")?;
    server.read_line(&mut String::new())?;
    server.get_ref().write_all(b"PSYNC ? -1\r\n")?;
    io::copy(&mut server, &mut client).map(drop)
}

fn read_request(input: &mut impl BufRead) -> io::Result<Vec<Vec<u8>>> {
    let count = read_length(input)?;
    let read_argument = |_| {
        let mut argument = vec![0; read_length(input)?];
        input.read_exact(&mut argument)?;
        input.read_exact(&mut [0; 2])?;
        Ok(argument)
    };
    (0..count).map(read_argument).collect()
}

fn read_length(input: &mut impl BufRead) -> io::Result<usize> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    line.get(1..).unwrap_or_default().trim_end().parse().map_err(io::Error::other)
}

fn encode(frame: &Frame, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("{}\r\n", frame.header()).as_bytes());
    if let Frame::Bulk(_, bytes) = frame {
        out.extend_from_slice(bytes);
        out.extend_from_slice(b"\r\n");
    }
    frame.elements().iter().for_each(|element| encode(element, out));
}
