//! A reference Redis server, and the conversion of our replies to its wire representation.

use std::net::SocketAddr;

use kontiki_commands::command::format_double;
use kontiki_testkit::redis::{RedisServer, Reference};
use kontiki_testkit::resp;
pub use kontiki_testkit::resp::Frame;
use kontiki_values::Reply;

/// A `redis-server` child process, killed on drop.
pub struct Server(RedisServer, pub Reference);

impl Server {
    /// Starts a server with Kontiki's limits. Returns `None` if Redis is not installed, which is a
    /// failure if `CI` is `true`.
    pub fn start() -> Option<Self> {
        Self::start_reference(Reference::Redis7)
    }

    /// Starts the given server with Kontiki's limits. Returns `None` if it is not installed.
    pub fn start_reference(reference: Reference) -> Option<Self> {
        let arguments = ["--proto-max-bulk-len", "32mb", "--databases", "16"];
        RedisServer::start_reference(reference, &arguments).map(|server| Self(server, reference))
    }

    pub fn connect(&self, protocol: Protocol) -> Client {
        Client::connect(self.0.address(), protocol)
    }
}

/// A RESP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
}

/// A connection that panics on I/O errors.
pub struct Client(resp::Client);

impl Client {
    pub fn connect(address: SocketAddr, protocol: Protocol) -> Self {
        let mut client = Self(resp::Client::connect(address).unwrap());
        client.call(&["HELLO", if protocol == Protocol::Resp3 { "3" } else { "2" }]);
        client
    }

    /// Sends a request and returns its reply.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Frame {
        self.send(&[args]);
        self.receive()
    }

    /// Sends requests as a pipeline.
    pub fn send(&mut self, requests: &[&[impl AsRef<[u8]>]]) {
        let mut pipeline = Vec::new();
        requests.iter().for_each(|args| resp::encode(args, &mut pipeline));
        self.0.send_raw(&pipeline).unwrap();
    }

    /// Reads the next reply.
    pub fn receive(&mut self) -> Frame {
        self.0.read_frame().unwrap()
    }
}

/// Converts a reply to its wire representation.
pub fn to_frame(reply: &Reply, protocol: Protocol) -> Frame {
    let resp3 = protocol == Protocol::Resp3;
    let frame = |reply| to_frame(reply, protocol);
    match reply {
        Reply::Ok => Frame::Line(b'+', b"OK".to_vec()),
        Reply::Simple(text) => Frame::Line(b'+', text.as_bytes().to_vec()),
        Reply::Status(text) => Frame::Line(b'+', text.to_vec()),
        Reply::Nil | Reply::NilArray if resp3 => Frame::Line(b'_', Vec::new()),
        Reply::Nil => Frame::Line(b'$', b"-1".to_vec()),
        Reply::NilArray => Frame::Line(b'*', b"-1".to_vec()),
        Reply::Integer(number) => Frame::Line(b':', number.to_string().into_bytes()),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => Frame::Bulk(b'$', bytes.to_vec()),
        Reply::Error(text) => Frame::Line(b'-', text.to_vec()),
        Reply::Set(elements) if resp3 => {
            Frame::Aggregate(b'~', elements.iter().map(frame).collect())
        }
        Reply::Array(elements) | Reply::Set(elements) => {
            Frame::Aggregate(b'*', elements.iter().map(frame).collect())
        }
        Reply::Boolean(value) => match (resp3, value) {
            (true, true) => Frame::Line(b'#', b"t".to_vec()),
            (true, false) => Frame::Line(b'#', b"f".to_vec()),
            (false, true) => Frame::Line(b':', b"1".to_vec()),
            (false, false) => Frame::Line(b'$', b"-1".to_vec()),
        },
        Reply::BigNumber(digits) if resp3 => Frame::Line(b'(', digits.to_vec()),
        Reply::Decimal(digits) if resp3 => Frame::Line(b',', digits.to_vec()),
        Reply::BigNumber(digits) | Reply::Decimal(digits) => Frame::Bulk(b'$', digits.to_vec()),
        Reply::Double(number) => {
            let text = format_double(*number).into_bytes();
            if resp3 { Frame::Line(b',', text) } else { Frame::Bulk(b'$', text) }
        }
        Reply::Keyed(pairs) if resp3 => {
            let flat = pairs.iter().flat_map(|(name, value)| [frame(name), frame(value)]);
            Frame::Aggregate(b'%', flat.collect())
        }
        Reply::Keyed(pairs) => {
            let pair = |(name, value)| Frame::Aggregate(b'*', vec![frame(name), frame(value)]);
            Frame::Aggregate(b'*', pairs.iter().map(|(name, value)| pair((name, value))).collect())
        }
        Reply::Pairs(pairs) if resp3 => {
            let pair = |(first, second)| Frame::Aggregate(b'*', vec![frame(first), frame(second)]);
            Frame::Aggregate(
                b'*',
                pairs.iter().map(|(first, second)| pair((first, second))).collect(),
            )
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            let kind = if resp3 { b'%' } else { b'*' };
            let flat = pairs.iter().flat_map(|(key, value)| [frame(key), frame(value)]);
            Frame::Aggregate(kind, flat.collect())
        }
    }
}
