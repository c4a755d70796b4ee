//! The pub/sub commands.

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::{glob, wrong_subcommand};

use crate::connection::args::to_lowercase;
use crate::connection::pubsub::deferred::DeferredAction;
use crate::connection::{Connection, Step, error};
use crate::host::PubSub;
use crate::subscriptions::{Message, Subscriptions, Topic};

impl Connection {
    pub(crate) fn subscribe(&mut self, command: &str, names: &[Bytes]) -> Step {
        let changes = match self.subscriber.execute(command, names) {
            Ok(changes) => changes,
            Err(refusal) => return Step::Reply(refusal),
        };
        self.client.description_mut().subscriptions = self.subscriber.counts();
        Step::Deferred(DeferredAction::Change(changes))
    }

    pub(crate) fn publish(&self, topic: Topic, channel: &[u8], payload: &[u8]) -> Step {
        let bytes = channel.len() + payload.len();
        if bytes > self.limits.entry_bytes {
            return Step::Reply(error(&format!(
                "ERR the message has {bytes} bytes, more than entry-bytes-max {}",
                self.limits.entry_bytes
            )));
        }
        // Copy, since slices would keep the whole socket buffer alive.
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        Step::Deferred(DeferredAction::Publish(Message { topic, channel, payload }))
    }
}

/// Executes `PUBSUB` against the node's subscription table.
pub(crate) fn pubsub_command(args: &[Bytes], host: &dyn PubSub) -> Reply {
    let sub = to_lowercase(&args[1]);
    let topic = if sub.starts_with("shard") { Topic::Shard } else { Topic::Channel };
    let number = |count: usize| Reply::Integer(count as i64);
    let bulk = |name: &Bytes| Reply::Bulk(name.clone());
    let query = |table: &Subscriptions| match (sub.as_str(), &args[2..]) {
        ("numpat", []) => number(table.all(Topic::Pattern).count()),
        ("numsub" | "shardnumsub", names) => Reply::Array(
            names.iter().flat_map(|name| [bulk(name), number(table.count(topic, name))]).collect(),
        ),
        ("channels" | "shardchannels", pattern @ ([] | [_])) => {
            let matches =
                |name: &Bytes| pattern.iter().all(|glob_pattern| glob::matches(glob_pattern, name));
            let names = table.all(topic).map(|(name, _)| name);
            Reply::Array(names.filter(|name| matches(name)).map(bulk).collect())
        }
        _ => wrong_subcommand("pubsub", &args[1]),
    };
    let mut reply = Reply::Nil;
    host.with_subscriptions(&mut |table| reply = query(table));
    reply
}
