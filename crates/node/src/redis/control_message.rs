//! Control messages between nodes.
//!
//! They travel as pub/sub messages on a shard channel that clients cannot use. Delivery is thus in
//! order and at most once. A node ignores those that it does not know.

use bytes::Bytes;
use kontiki_routing::{Message, Topic};

const MONITOR_SUBSCRIBE: u8 = 0;
const SCRIPT_COMMAND: u8 = 1;
const USERS: u8 = 2;

pub(crate) enum ControlMessage {
    /// The sender has monitors, and subscribes to script commands.
    MonitorSubscribe,
    /// A command executed by a script: its database and quoted arguments.
    ScriptCommand(u8, Bytes),
    /// The complete set of ACL users, after a change.
    Users(Bytes),
    /// A message from a newer release.
    Unknown,
}

impl ControlMessage {
    /// Decodes a control message. Returns `None` for a client's message.
    pub(crate) fn decode(message: &Message) -> Option<Self> {
        let payload = &message.payload;
        message.is_control().then(|| match payload[..] {
            [MONITOR_SUBSCRIBE] => Self::MonitorSubscribe,
            [SCRIPT_COMMAND, database, ..] => Self::ScriptCommand(database, payload.slice(2..)),
            [USERS, ..] => Self::Users(payload.slice(1..)),
            _ => Self::Unknown,
        })
    }

    pub(crate) fn encode(self) -> Message {
        let payload = match self {
            Self::MonitorSubscribe => vec![MONITOR_SUBSCRIBE],
            Self::ScriptCommand(database, args) => {
                [&[SCRIPT_COMMAND, database], &args[..]].concat()
            }
            Self::Users(users) => [&[USERS], &users[..]].concat(),
            Self::Unknown => Vec::new(),
        };
        Message {
            topic: Topic::Shard,
            channel: Bytes::from_static(Message::CONTROL_CHANNEL),
            payload: payload.into(),
        }
    }
}
