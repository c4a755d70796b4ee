//! The pub/sub messages of transactions and scripts. They are logged, so that every replica delivers
//! them in commit order.

use bytes::Bytes;
use kontiki_types::{Index, LogTime, SYSTEM_DATABASE};
use kontiki_values::Reply;

use super::encoding::{decode_field, encode_field};
use crate::AccessMut;
use crate::command::framework::declare::{WriteCommand, command};
use crate::notifications::KeyEvent;

command! {
    /// PUBLISH or SPUBLISH in a transaction or script. The gateway fills in the number of receivers.
    write 245: Publish [] { is_for_shard: bool, channel: Bytes, payload: Bytes }
}

impl WriteCommand for Publish {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.emit_message(self.is_for_shard, &self.channel, &self.payload);
        Ok(Reply::Integer(0))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

/// A message that an applied entry has published.
///
/// It shares the queue of keyspace notifications, to keep its place among them and to be rolled back
/// with them. There it is an event of the system database, whose keys have no notifications.
#[derive(Clone, Debug, PartialEq)]
pub struct Publication {
    /// The entry's index.
    pub index: Index,
    /// Whether the entry's log time precedes the start of this node.
    pub is_old: bool,
    /// The message.
    pub message: Publish,
}

impl Publication {
    /// Wraps the message in an event.
    pub fn into_event(self) -> KeyEvent {
        let Publish { is_for_shard, channel, payload } = self.message;
        let key = encode_field(&((self.index.0, self.is_old), (is_for_shard, (channel, payload))));
        KeyEvent { name: "publish", database: SYSTEM_DATABASE, key }
    }

    /// Returns the message in an event, or `None` for a keyspace notification.
    pub fn from_event(event: &KeyEvent) -> Option<Self> {
        let encoded = (event.database == SYSTEM_DATABASE).then_some(&event.key)?;
        let ((index, is_old), (is_for_shard, (channel, payload))) = decode_field(encoded).ok()?;
        Some(Self {
            index: Index(index),
            is_old,
            message: Publish { is_for_shard, channel, payload },
        })
    }
}
