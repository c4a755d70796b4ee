//! Replies to Redis commands.

use bytes::Bytes;
use kontiki_net::proto::{CommandReplies, CommandReply, command_reply};

/// The reply of [`Client::command`](crate::Client::command).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    /// Null: the key, field or element does not exist.
    Nil,
    /// A string, or a status such as `OK`.
    Text(Bytes),
    /// An integer.
    Integer(i64),
    /// A floating-point number, such as a score.
    Number(f64),
    /// A boolean.
    Truth(bool),
    /// An array of replies.
    List(Vec<Reply>),
    /// Key/value pairs, such as the fields of a hash.
    Map(Vec<(Reply, Reply)>),
    /// An error nested in an aggregate reply.
    Error(Bytes),
}

impl Reply {
    /// Returns the string, or `None` for other reply types.
    pub fn text(&self) -> Option<&Bytes> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the integer, or `None` for other reply types.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(integer) => Some(*integer),
            _ => None,
        }
    }
}

impl From<CommandReply> for Reply {
    fn from(CommandReply { reply }: CommandReply) -> Self {
        use command_reply::Reply as Wire;
        let convert = |CommandReplies { replies }| replies.into_iter().map(Self::from);
        match reply {
            None => Self::Nil,
            Some(Wire::Text(text)) => Self::Text(text),
            Some(Wire::Integer(integer)) => Self::Integer(integer),
            Some(Wire::Number(number)) => Self::Number(number),
            Some(Wire::Truth(truth)) => Self::Truth(truth),
            Some(Wire::List(replies)) => Self::List(convert(replies).collect()),
            Some(Wire::Map(replies)) => {
                let mut items = convert(replies);
                let pairs = std::iter::from_fn(|| Some((items.next()?, items.next()?)));
                Self::Map(pairs.collect())
            }
            Some(Wire::Error(line)) => Self::Error(line),
        }
    }
}
