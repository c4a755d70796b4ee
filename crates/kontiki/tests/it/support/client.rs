//! Redis clients that convert replies to text, for concise assertions.

use std::collections::BTreeMap;
use std::io;

use kontiki_testkit::resp::{self, Frame};

use super::{TIMEOUT, until};

/// A reply as text: a string, a number, or one line per array element. `None` is a null string, and
/// `Err` is an error reply.
pub(crate) type TextReply = Result<Option<String>, String>;

/// A client that discards the types of replies.
pub(crate) struct Client(resp::Client);

impl Client {
    pub(crate) fn new(address: &str) -> Self {
        Self::try_new(address).expect("connect to the node")
    }

    /// Connects, or returns `None` if the connection fails.
    pub(crate) fn try_new(address: &str) -> Option<Self> {
        resp::Client::connect_with(address, TIMEOUT).ok().map(Self)
    }

    /// Writes bytes without reading a reply.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.send_raw(bytes)
    }

    /// Sets `count` keys, spread over all slots.
    pub(crate) fn fill(&mut self, count: usize, value: &str) {
        let keys: Vec<String> = (0..count).map(|number| format!("key:{number}")).collect();
        let pairs = keys.iter().flat_map(|key| [key, value]);
        self.text(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>());
    }

    /// Runs a command that must return a value.
    #[track_caller]
    pub(crate) fn text(&mut self, arguments: &[&str]) -> String {
        self.run(arguments).expect("no error").expect("a value")
    }

    /// Runs a command.
    #[track_caller]
    pub(crate) fn run(&mut self, arguments: &[&str]) -> TextReply {
        self.try_run(arguments).expect("a reply")
    }

    /// Like [`Client::run`], but tolerates the node exiting.
    pub(crate) fn try_run(&mut self, arguments: &[&str]) -> io::Result<TextReply> {
        self.0.send(arguments)?;
        self.0.read_frame().map(to_text)
    }

    /// Sends `count` encoded commands at once, and returns their replies.
    pub(crate) fn try_pipeline(
        &mut self,
        bytes: &[u8],
        count: usize,
    ) -> io::Result<Vec<TextReply>> {
        self.send(bytes)?;
        (0..count).map(|_| self.0.read_frame().map(to_text)).collect()
    }

    /// Reads the next reply or pushed message, which must be a value.
    #[track_caller]
    pub(crate) fn receive(&mut self) -> String {
        self.try_receive().expect("a reply")
    }

    /// Like [`Client::receive`], but tolerates a closed connection.
    pub(crate) fn try_receive(&mut self) -> io::Result<String> {
        Ok(to_text(self.0.read_frame()?).expect("no error").expect("a value"))
    }
}

fn to_text(frame: Frame) -> TextReply {
    let decode = |bytes| String::from_utf8(bytes).expect("UTF-8");
    match frame {
        Frame::Line(b'-', error) => Err(decode(error).trim_end().to_owned()),
        Frame::Line(b'$', _) => Ok(None),
        Frame::Line(_, line) => Ok(Some(decode(line).trim_end().to_owned())),
        Frame::Bulk(_, bytes) => Ok(Some(decode(bytes))),
        Frame::Aggregate(_, elements) => {
            let line = |element| to_text(element).unwrap_or_else(Some).unwrap_or_default();
            Ok(Some(elements.into_iter().map(line).collect::<Vec<_>>().join("\n")))
        }
    }
}

/// A client for differential tests. It flattens each reply into its lines and strings, each
/// prefixed with its RESP type byte.
pub(crate) struct WireClient(resp::Client);

impl WireClient {
    /// Connects, retrying until the server listens.
    pub(crate) fn new(address: &str) -> Self {
        Self(until("a connection", || resp::Client::connect_with(address, TIMEOUT).ok()))
    }

    /// Runs a command whose arguments are separated by spaces.
    pub(crate) fn run(&mut self, line: &str) -> Vec<String> {
        self.call(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs a command whose arguments may contain spaces.
    pub(crate) fn call(&mut self, arguments: &[&str]) -> Vec<String> {
        self.0.send(arguments).expect("send the command");
        self.receive()
    }

    /// Sends all commands before it reads their replies.
    pub(crate) fn pipeline(&mut self, lines: &[String]) -> Vec<Vec<String>> {
        for line in lines {
            self.0.send(&line.split(' ').collect::<Vec<_>>()).expect("send the command");
        }
        lines.iter().map(|_| self.receive()).collect()
    }

    /// Reads the next reply or push message.
    pub(crate) fn receive(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        flatten(&self.0.read_frame().expect("a reply"), &mut lines);
        lines
    }

    /// Runs a command, and parses the `name:value` lines of a reply such as INFO's.
    pub(crate) fn fields(&mut self, line: &str) -> BTreeMap<String, String> {
        let text = self.run(line).concat();
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}

fn flatten(frame: &Frame, lines: &mut Vec<String>) {
    lines.push(match frame {
        Frame::Bulk(kind, bytes) => format!("{}{}", *kind as char, String::from_utf8_lossy(bytes)),
        other => other.header().trim_end().to_owned(),
    });
    frame.elements().iter().for_each(|element| flatten(element, lines));
}
