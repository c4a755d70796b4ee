//! A list-append transaction, and its form as Redis commands.

use std::fmt;

use bytes::Bytes;
use kontiki_resp::Reply;

use crate::history::Request;

/// Appends each argument to its key, or reads the key if the argument is empty.
const SCRIPT: &str = "local replies = {}
for at, key in ipairs(KEYS) do
  replies[at] = ARGV[at] == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, ARGV[at])
end
return #KEYS == 1 and replies[1] or replies";

/// One list in this many has elements so large that it is stored in pages.
const PAGED_EVERY: u32 = 64;
const PADDING_BYTES: usize = 1500;

pub(super) struct Transaction {
    pub(super) id: u32,
    pub(super) accesses: Vec<Access>,
    pub(super) is_script: bool,
    pub(super) invoked: u64,
    pub(super) status: Status,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Unknown,
    Refused { returned: u64 },
    Committed { returned: u64 },
}

/// A read of a whole list, or an append to it.
#[derive(Clone, Copy)]
pub(super) struct Access {
    pub(super) list: u32,
    pub(super) is_append: bool,
    /// The length of the list just before the access, if the reply has arrived.
    pub(super) seen: Option<u32>,
}

/// An element of a list, which names the access that appends it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Element {
    pub(super) transaction: u32,
    pub(super) access: u8,
}

pub(super) fn key_name(list: u32) -> String {
    format!("list:{list}")
}

fn padding(list: u32) -> &'static [u8] {
    if list % PAGED_EVERY == PAGED_EVERY - 1 { &[b'x'; PADDING_BYTES] } else { &[] }
}

impl Element {
    pub(super) fn parse(reply: &Reply, list: u32) -> Option<Self> {
        let Reply::Bulk(bytes) = reply else { return None };
        let text = std::str::from_utf8(bytes.strip_suffix(padding(list))?).ok()?;
        let (transaction, access) = text.split_once('.')?;
        Some(Self { transaction: transaction.parse().ok()?, access: access.parse().ok()? })
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.transaction, self.access)
    }
}

impl Transaction {
    /// Iterates over the accesses, each with the element that names it.
    pub(super) fn steps(&self) -> impl Iterator<Item = (Element, &Access)> {
        (0..).map(|access| Element { transaction: self.id, access }).zip(&self.accesses)
    }

    /// Returns the request. Its reply is that of the only access, or an array with one for each.
    pub(super) fn request(&self) -> Request {
        let keys = self.accesses.iter().map(|access| Bytes::from(key_name(access.list)));
        let values = self.steps().map(|(element, access)| match access.is_append {
            true => [element.to_string().as_bytes(), padding(access.list)].concat().into(),
            false => Bytes::new(),
        });
        if self.is_script {
            let head: [Bytes; 3] = ["EVAL".into(), SCRIPT.into(), keys.len().to_string().into()];
            return Request::Command(head.into_iter().chain(keys).chain(values).collect());
        }
        let command = |(key, value): (Bytes, Bytes)| match value.is_empty() {
            true => vec!["LRANGE".into(), key, "0".into(), "-1".into()],
            false => vec!["RPUSH".into(), key, value],
        };
        let mut commands: Vec<_> = keys.zip(values).map(command).collect();
        match commands.len() {
            1 => Request::Command(commands.remove(0)),
            _ => Request::Transaction(commands),
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_script { " (script)" } else { "" };
        write!(f, "T{}{kind}, sent at {} µs, ", self.id, self.invoked / 1000)?;
        match self.status {
            Status::Unknown => write!(f, "outcome unknown")?,
            Status::Refused { returned } => write!(f, "refused at {} µs", returned / 1000)?,
            Status::Committed { returned } => write!(f, "acknowledged at {} µs", returned / 1000)?,
        }
        for (element, &Access { list, is_append, seen }) in self.steps() {
            f.write_str(if element.access == 0 { ": " } else { "; " })?;
            match is_append {
                true => write!(f, "RPUSH {} {element}", key_name(list))?,
                false => write!(f, "LRANGE {}", key_name(list))?,
            }
            if let Some(length) = seen {
                write!(f, " -> length {}", length + u32::from(is_append))?;
            }
        }
        Ok(())
    }
}
