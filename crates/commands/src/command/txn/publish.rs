//! The pub/sub messages of transactions and scripts. They are logged, so that every node delivers
//! them in commit order.

use bytes::Bytes;
use kontiki_types::{LogTime, SYSTEM_DATABASE};
use kontiki_values::Reply;

use super::encoding::{decode_field, encode_field};
use crate::AccessMut;
use crate::command::framework::declare::{WriteCommand, command};
use crate::notifications::{EventOrigin, KeyEvent};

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

impl Publish {
    /// Wraps the message of an applied entry in an event.
    ///
    /// It shares the queue of keyspace notifications, to keep its place among them and to be rolled
    /// back with them. There it is an event of the system database, whose keys have no notifications.
    pub fn into_event(self, origin: EventOrigin) -> KeyEvent {
        let key = encode_field(&(self.is_for_shard, (self.channel, self.payload)));
        KeyEvent { name: "publish", database: SYSTEM_DATABASE, key, origin }
    }

    /// Returns the message in an event, or `None` for a keyspace notification.
    pub fn from_event(event: &KeyEvent) -> Option<Self> {
        let encoded = (event.database == SYSTEM_DATABASE).then_some(&event.key)?;
        let (is_for_shard, (channel, payload)) = decode_field(encoded).ok()?;
        Some(Self { is_for_shard, channel, payload })
    }
}
