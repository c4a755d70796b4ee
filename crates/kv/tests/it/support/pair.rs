//! The comparison of Redis with our commands on an in-memory model.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Read, Write, blocking, parse_in};
use kontiki_types::LogTime;
use kontiki_values::Reply;

use super::comparison::{Comparison, Request, Subject};
use super::model::Model;
use super::redis::{Frame, Protocol, Server, to_frame};

/// A Redis client and our model state.
pub type Pair = Comparison<ModelConnection>;

impl Pair {
    pub fn new(server: &Server, protocol: Protocol) -> Self {
        let subject = ModelConnection { protocol, model: Model::default(), database: 0 };
        Self::with_subject(server, protocol, subject)
    }
}

/// The model, with the state of one connection to it.
pub struct ModelConnection {
    protocol: Protocol,
    model: Model,
    database: u8,
}

impl Subject for ModelConnection {
    /// Our clock is set from Redis just before each command.
    const CLOCK_MARGIN_MILLIS: i64 = 1000;
    const HAS_SETTABLE_CLOCK: bool = true;

    fn set_clock(&mut self, millis: u64) {
        self.model.now = LogTime(millis);
    }

    fn select(&mut self, database: u8) {
        self.database = database;
    }

    fn execute(&mut self, request: &[Bytes]) -> Frame {
        let reply = match (parse_in(self.database, request, 7), blocking(request, 7)) {
            (Ok(parsed), Ok(waits)) => match self.run(&parsed) {
                // The reply of a blocking command that times out.
                Reply::Nil if waits.is_some() => Reply::NilArray,
                reply => reply,
            },
            (Err(error), _) | (_, Err(error)) => error,
        };
        to_frame(&reply, self.protocol)
    }

    fn transaction(&mut self, requests: &[&Request]) -> Frame {
        let database = self.database;
        let queued = |request: &&Request| {
            parse_in(database, request, 0).unwrap_or_else(|error| Parsed::Read(Read::Answer(error)))
        };
        let commands = requests.iter().map(queued).collect();
        let reply = self.run(&Parsed::Write(Write::Exec { watched: Vec::new(), commands }));
        to_frame(&reply, self.protocol)
    }
}

impl ModelConnection {
    /// Executes a command, round-tripping both the command and its reply through the codec.
    fn run(&mut self, parsed: &Parsed) -> Reply {
        let mut bytes = Vec::new();
        let reply = match parsed {
            Parsed::Read(read) => {
                read.encode(&mut bytes);
                assert_eq!(&Read::decode(&bytes.into()).unwrap(), read);
                read.execute(&self.model)
            }
            Parsed::Write(write) => {
                write.encode(&mut bytes);
                assert_eq!(&Write::decode(&bytes.into()).unwrap(), write);
                write.execute(&mut self.model)
            }
        };
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        Reply::decode(&bytes.into()).unwrap()
    }
}
