//! The pub/sub commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_commands::command::{glob, wrong_subcommand};
use kontiki_routing::{Message, Topic};
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::to_lowercase;
use crate::connection::peer_calls::with_view;
use crate::connection::reply::errors::error;
use crate::connection::side_effects::DeferredAction;
use crate::connection::step::DispatchStep;
use crate::host::PubSub;

impl Connection {
    pub(crate) fn subscribe(&mut self, command: &str, names: &[Bytes]) -> DispatchStep {
        let changes = match self.subscriber.execute(command, names) {
            Ok(changes) => changes,
            Err(refusal) => return DispatchStep::Reply(refusal),
        };
        self.client.description_mut().subscriptions = self.subscriber.counts();
        DispatchStep::Deferred(DeferredAction::Change(changes))
    }

    pub(crate) fn publish(&self, topic: Topic, channel: &[u8], payload: &[u8]) -> DispatchStep {
        let bytes = channel.len() + payload.len();
        if bytes > self.limits.entry_bytes && bytes > self.request_ids.limit().bytes {
            let limit = self.request_ids.limit();
            return DispatchStep::Reply(error(&format!(
                "ERR the message has {bytes} bytes, more than {limit}"
            )));
        }
        // Copy, since slices would keep the whole socket buffer alive.
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        DispatchStep::Deferred(DeferredAction::Publish(Message { topic, channel, payload }))
    }
}

/// Executes `PUBSUB` for this node, and for its reachable peers if `includes_peers` is set.
pub(crate) fn pubsub_command(args: &[Bytes], includes_peers: bool, host: &dyn PubSub) -> Reply {
    let sub = to_lowercase(&args[1]);
    let topic = if sub.starts_with("shard") { Topic::Shard } else { Topic::Channel };
    let number = |count: usize| Reply::Integer(count as i64);
    let subscribers = |name: &Bytes| {
        let mut count = 0;
        host.with_subscriptions(&mut |table| count = table.count(topic, name));
        if includes_peers {
            with_view(host, |view| count += view.count(topic, name));
        }
        [Reply::Bulk(name.clone()), number(count)]
    };
    let distinct_names = |topic, pattern: Option<&Bytes>| {
        let matches = |name: &&Bytes| pattern.is_none_or(|pattern| glob::matches(pattern, name));
        let mut names = BTreeSet::new();
        host.with_subscriptions(&mut |table| {
            names.extend(table.all(topic).map(|(name, _)| name).filter(matches).cloned());
        });
        if includes_peers {
            with_view(host, |view| names.extend(view.names(topic).filter(matches).cloned()));
        }
        names
    };
    match (sub.as_str(), &args[2..]) {
        ("numpat", []) => number(distinct_names(Topic::Pattern, None).len()),
        ("numsub" | "shardnumsub", names) => {
            Reply::Array(names.iter().flat_map(subscribers).collect())
        }
        ("channels" | "shardchannels", pattern @ ([] | [_])) => {
            let names = distinct_names(topic, pattern.first());
            Reply::Array(names.into_iter().map(Reply::Bulk).collect())
        }
        _ => wrong_subcommand("pubsub", &args[1]),
    }
}
