//! Pub/sub commands, and the delivery of pushes to a connection.
//!
//! A message is published, and a subscription starts, only after all earlier commands of the
//! connection are answered. A subscriber can therefore read any write that preceded a message, and
//! never gets a channel's message before the subscription's confirmation. Messages in a transaction
//! are published once `EXEC` has succeeded.
//!
//! Incoming messages are written between replies, as soon as they arrive.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use kontiki_kv::Reply;
use kontiki_kv::command::{glob, wrong_subcommand};
use kontiki_kv::table::Entry;
use kontiki_resp::{Encoder, Protocol};

use crate::connection::redis::local::lower;
use crate::connection::{CommandState, Connection, Item, Step, error};
use crate::host::Host;
use crate::subscriptions::{Heard, Message, Subscriptions, Topic};

/// An action that runs once all earlier commands of the connection are answered.
#[derive(Debug)]
pub(crate) enum DeferredAction {
    Publish(Message),
    /// Subscribes or unsubscribes.
    Change(Vec<Change>),
    /// Starts `MONITOR`.
    Monitor,
    /// Ends all subscriptions without confirmations, for `RESET`.
    Reset,
}

/// A subscription change, and the content of its confirmation.
#[derive(Debug)]
pub(crate) struct Change {
    topic: Topic,
    subscribes: bool,
    /// The channel or pattern; `None` if there was nothing to unsubscribe from.
    name: Option<Bytes>,
    /// The connection's subscription count afterwards, as Redis computes it.
    count: usize,
}

/// A connection's subscriptions, as of its last accepted command.
#[derive(Debug, Default)]
pub(crate) struct Subscribed {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    shards: BTreeSet<Bytes>,
}

impl Subscribed {
    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shards.is_empty()
    }

    /// Returns the numbers of channels, patterns and shard channels.
    fn counts(&self) -> [usize; 3] {
        [&self.channels, &self.patterns, &self.shards].map(BTreeSet::len)
    }

    fn names(&mut self, topic: Topic) -> &mut BTreeSet<Bytes> {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::Shard => &mut self.shards,
        }
    }

    fn has(&self, message: &Message, pattern: Option<&Bytes>) -> bool {
        match (pattern, message.topic) {
            (Some(pattern), _) => self.patterns.contains(pattern),
            (None, Topic::Shard) => self.shards.contains(&message.channel),
            (None, _) => self.channels.contains(&message.channel),
        }
    }

    /// Returns the count for a confirmation. Channels and patterns are counted together, and shard
    /// channels separately.
    fn count(&self, topic: Topic) -> usize {
        match topic {
            Topic::Channel | Topic::Pattern => self.channels.len() + self.patterns.len(),
            Topic::Shard => self.shards.len(),
        }
    }

    fn change(&mut self, topic: Topic, subscribes: bool, name: Bytes) -> Change {
        match subscribes {
            true => self.names(topic).insert(name.clone()),
            false => self.names(topic).remove(&name),
        };
        Change { topic, subscribes, name: Some(name), count: self.count(topic) }
    }
}

impl Connection {
    /// Returns whether the connection is in RESP2 subscriber mode, which allows only a few
    /// commands.
    pub(crate) fn is_listening(&self) -> bool {
        self.protocol == Protocol::Resp2 && !self.subscribed.is_empty()
    }

    /// Returns the error for a command that subscriber mode forbids, or `None` if it is allowed.
    pub(crate) fn refused_while_listening(&self, entry: &Entry) -> Option<Reply> {
        let is_taken =
            ["ping", "quit", "reset"].contains(&entry.name) || entry.name.ends_with("subscribe");
        (self.is_listening() && !is_taken).then(|| {
            error(&format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                entry.name
            ))
        })
    }

    pub(crate) fn subscribe(&mut self, name: &str, names: &[Bytes]) -> Step {
        let (topic, subscribes) = match name {
            "subscribe" => (Topic::Channel, true),
            "psubscribe" => (Topic::Pattern, true),
            "ssubscribe" => (Topic::Shard, true),
            "punsubscribe" => (Topic::Pattern, false),
            "sunsubscribe" => (Topic::Shard, false),
            _ => (Topic::Channel, false),
        };
        let mut names: Vec<Bytes> = names.iter().map(|name| Bytes::copy_from_slice(name)).collect();
        if names.is_empty() {
            names = self.subscribed.names(topic).iter().cloned().collect();
        }
        let change = |name| self.subscribed.change(topic, subscribes, name);
        let mut changes: Vec<Change> = names.into_iter().map(change).collect();
        if changes.is_empty() {
            let count = self.subscribed.count(topic);
            changes.push(Change { topic, subscribes, name: None, count });
        }
        self.description.subscriptions = self.subscribed.counts();
        Step::Turn(DeferredAction::Change(changes))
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
        Step::Turn(DeferredAction::Publish(Message { topic, channel, payload }))
    }

    /// Runs the deferred action at the front of the queue, if there is one.
    pub(crate) fn run_deferred(&mut self, host: &dyn Host) {
        let Some(Item { state, protocol, silent, messages, .. }) = self.queue.front_mut() else {
            return;
        };
        if let CommandState::Ready(reply) = state {
            // A transaction that had no effect, or has an unknown outcome, publishes nothing.
            let messages = std::mem::take(messages).into_iter();
            if let Reply::Array(replies) = reply {
                for (place, message) in messages {
                    replies[place] = Reply::Integer(host.publish(message) as i64);
                }
            }
            return;
        }
        if !matches!(state, CommandState::Turn(_)) {
            return;
        }
        let CommandState::Turn(turn) = std::mem::replace(state, CommandState::Ready(Reply::Nil))
        else {
            return;
        };
        *state = match turn {
            DeferredAction::Publish(message) => {
                CommandState::Ready(Reply::Integer(host.publish(message) as i64))
            }
            DeferredAction::Monitor => {
                host.set_monitor(self.id, true);
                host.update_client(self.id, &self.description);
                CommandState::Ready(Reply::Ok)
            }
            DeferredAction::Reset => {
                host.with_subscriptions(&mut |all| all.leave(self.id));
                CommandState::Ready(Reply::Simple("RESET"))
            }
            DeferredAction::Change(changes) => {
                // Confirmations are pushes, which `CLIENT REPLY OFF` does not suppress.
                *silent = false;
                host.with_subscriptions(&mut |all| {
                    for Change { topic, subscribes, name, .. } in &changes {
                        name.iter().for_each(|name| all.set(self.id, *topic, name, *subscribes));
                    }
                });
                CommandState::Encoded(confirmations(&changes, *protocol))
            }
        };
    }

    /// Writes a push to the output buffer.
    pub fn hear(&mut self, heard: &Heard) {
        // Use the protocol of the next reply, since a `HELLO` may still be queued.
        let protocol = self.queue.front().map_or(self.protocol, |item| item.protocol);
        let mut out = Encoder::new(&mut self.output, protocol);
        match heard {
            Heard::Message { message, pattern } => {
                // The client may have unsubscribed in the meantime.
                if self.subscribed.has(message, pattern.as_ref()) {
                    write_message(&mut out, message, pattern.as_ref());
                }
            }
            Heard::Changed { keys, is_redirected } => {
                let can_hear = match protocol {
                    Protocol::Resp2 => *is_redirected && !self.subscribed.is_empty(),
                    Protocol::Resp3 => true,
                };
                if can_hear {
                    write_changed(&mut out, keys.as_deref(), protocol);
                }
            }
            Heard::Unheard(lost) if protocol == Protocol::Resp3 => {
                out.push(2);
                out.bulk(b"tracking-redir-broken");
                out.integer(lost.cast_signed());
            }
            Heard::Unheard(_) => {}
        }
    }
}

fn write_message(out: &mut Encoder<'_, BytesMut>, message: &Message, pattern: Option<&Bytes>) {
    let Message { topic, channel, payload } = message;
    match pattern {
        Some(pattern) => {
            out.push(4);
            out.bulk(b"pmessage");
            out.bulk(pattern);
        }
        None => {
            out.push(3);
            out.bulk(if *topic == Topic::Shard { b"smessage" } else { b"message" });
        }
    }
    out.bulk(channel);
    out.bulk(payload);
}

/// Writes an invalidation of `keys`, or of all keys if it is `None`. In RESP2, this is a pub/sub
/// message.
fn write_changed(out: &mut Encoder<'_, BytesMut>, keys: Option<&[Bytes]>, protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => {
            out.push(3);
            out.bulk(b"message");
            out.bulk(b"__redis__:invalidate");
        }
        Protocol::Resp3 => {
            out.push(2);
            out.bulk(b"invalidate");
        }
    }
    let Some(keys) = keys else { return out.null() };
    out.array(keys.len());
    keys.iter().for_each(|key| out.bulk(key));
}

fn confirmations(changes: &[Change], protocol: Protocol) -> Bytes {
    let mut bytes = BytesMut::new();
    let mut out = Encoder::new(&mut bytes, protocol);
    for Change { topic, subscribes, name, count } in changes {
        out.push(3);
        out.bulk(match (topic, subscribes) {
            (Topic::Channel, true) => b"subscribe",
            (Topic::Channel, false) => b"unsubscribe",
            (Topic::Pattern, true) => b"psubscribe",
            (Topic::Pattern, false) => b"punsubscribe",
            (Topic::Shard, true) => b"ssubscribe",
            (Topic::Shard, false) => b"sunsubscribe",
        });
        match name {
            Some(name) => out.bulk(name),
            None => out.null(),
        }
        out.integer(*count as i64);
    }
    bytes.freeze()
}

/// Executes `PUBSUB` against the node's subscription table.
pub(crate) fn pubsub(args: &[Bytes], host: &dyn Host) -> Reply {
    let sub = lower(&args[1]);
    let topic = if sub.starts_with("shard") { Topic::Shard } else { Topic::Channel };
    let number = |count: usize| Reply::Integer(count as i64);
    let bulk = |name: &Bytes| Reply::Bulk(name.clone());
    let ask = |all: &Subscriptions| match (sub.as_str(), &args[2..]) {
        ("numpat", []) => number(all.all(Topic::Pattern).count()),
        ("numsub" | "shardnumsub", names) => Reply::Array(
            names.iter().flat_map(|name| [bulk(name), number(all.count(topic, name))]).collect(),
        ),
        ("channels" | "shardchannels", pattern @ ([] | [_])) => {
            let matches = |name: &Bytes| pattern.iter().all(|one| glob::matches(one, name));
            let names = all.all(topic).map(|(name, _)| name);
            Reply::Array(names.filter(|name| matches(name)).map(bulk).collect())
        }
        _ => wrong_subcommand("pubsub", &args[1]),
    };
    let mut reply = Reply::Nil;
    host.with_subscriptions(&mut |all| reply = ask(all));
    reply
}
