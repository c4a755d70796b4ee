//! A connection's subscriptions, and the encoding of its pushes.
//!
//! Incoming messages are written between replies, as soon as they arrive.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use kontiki_commands::table::Entry;
use kontiki_resp::{Encoder, Protocol};
use kontiki_routing::{Message, Topic};
use kontiki_values::Reply;

use super::quota::NameQuota;
use crate::connection::peer_calls::with_view;
use crate::connection::reply::errors::error;
use crate::connection::side_effects::SubscriptionChange;
use crate::host::PubSub;
use crate::subscriptions::Push;

/// A connection's subscriptions, as of its last accepted command.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    shards: BTreeSet<Bytes>,
    quota: NameQuota,
}

impl Subscriber {
    pub(crate) fn new(quota: NameQuota) -> Self {
        Self { quota, ..Self::default() }
    }

    /// Drops all subscriptions, for `RESET`.
    pub(crate) fn reset(&mut self) {
        self.quota.release_all();
        *self = Self::new(std::mem::take(&mut self.quota));
    }

    /// Returns whether the connection is in RESP2 subscriber mode, which allows only a few
    /// commands.
    pub(crate) fn is_subscriber_mode(&self, protocol: Protocol) -> bool {
        protocol == Protocol::Resp2 && !self.is_empty()
    }

    /// Returns the error for a command that subscriber mode forbids, or `None` if it is allowed.
    pub(crate) fn check_command(&self, entry: &Entry, protocol: Protocol) -> Option<Reply> {
        let is_allowed =
            || ["ping", "quit", "reset"].contains(&entry.name) || entry.name.ends_with("subscribe");
        (self.is_subscriber_mode(protocol) && !is_allowed()).then(|| {
            error(&format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                entry.name
            ))
        })
    }

    /// Executes `command`, one of the `SUBSCRIBE` and `UNSUBSCRIBE` family. Returns the changes to
    /// apply to the node's table, or the error if they exceed the node's budget.
    pub(crate) fn execute(
        &mut self,
        command: &str,
        names: &[Bytes],
    ) -> Result<Vec<SubscriptionChange>, Reply> {
        let (topic, subscribes) = match command {
            "subscribe" => (Topic::Channel, true),
            "psubscribe" => (Topic::Pattern, true),
            "ssubscribe" => (Topic::Shard, true),
            "punsubscribe" => (Topic::Pattern, false),
            "sunsubscribe" => (Topic::Shard, false),
            _ => (Topic::Channel, false),
        };
        if subscribes {
            let known = self.names_mut(topic);
            let added: BTreeSet<&Bytes> =
                names.iter().filter(|name| !known.contains(*name)).collect();
            self.quota.acquire(added).map_err(|line| error(&line))?;
        }
        let mut names: Vec<Bytes> = names.iter().map(|name| Bytes::copy_from_slice(name)).collect();
        if names.is_empty() {
            names = self.names_mut(topic).iter().cloned().collect();
        }
        let change = |name| self.change(topic, subscribes, name);
        let mut changes: Vec<SubscriptionChange> = names.into_iter().map(change).collect();
        if changes.is_empty() {
            let count = self.count(topic);
            changes.push(SubscriptionChange { topic, subscribes, name: None, count });
        }
        Ok(changes)
    }

    /// Writes a push to `output`, unless the client cannot receive it.
    pub(crate) fn write_push(&self, push: &Push, protocol: Protocol, output: &mut BytesMut) {
        let mut out = Encoder::new(output, protocol);
        match push {
            Push::Message { message, pattern } => {
                // The client may have unsubscribed in the meantime.
                if self.matches(message, pattern.as_ref()) {
                    write_message(&mut out, message, pattern.as_ref());
                }
            }
            Push::Invalidate { keys, is_redirected } => {
                let can_receive = match protocol {
                    Protocol::Resp2 => *is_redirected && !self.is_empty(),
                    Protocol::Resp3 => true,
                };
                if can_receive {
                    write_invalidation(&mut out, keys.as_deref(), protocol);
                }
            }
            Push::RedirectBroken(target) if protocol == Protocol::Resp3 => {
                out.push(2);
                out.bulk(b"tracking-redir-broken");
                out.integer(target.cast_signed());
            }
            Push::RedirectBroken(_) => {}
        }
    }

    /// Returns whether the client subscribes to the channel on which a `REDIRECT` target gets its
    /// invalidations.
    pub(crate) fn has_invalidation_channel(&self) -> bool {
        self.channels.contains(&b"__redis__:invalidate"[..])
    }

    fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shards.is_empty()
    }

    /// Returns the numbers of channels, patterns and shard channels.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [&self.channels, &self.patterns, &self.shards].map(BTreeSet::len)
    }

    fn names_mut(&mut self, topic: Topic) -> &mut BTreeSet<Bytes> {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::Shard => &mut self.shards,
        }
    }

    fn matches(&self, message: &Message, pattern: Option<&Bytes>) -> bool {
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

    fn change(&mut self, topic: Topic, subscribes: bool, name: Bytes) -> SubscriptionChange {
        if subscribes {
            self.names_mut(topic).insert(name.clone());
        } else if self.names_mut(topic).remove(&name) {
            self.quota.release(&name);
        }
        SubscriptionChange { topic, subscribes, name: Some(name), count: self.count(topic) }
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
fn write_invalidation(out: &mut Encoder<'_, BytesMut>, keys: Option<&[Bytes]>, protocol: Protocol) {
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

/// Applies changes to the node's table. Returns `false` if they must wait for the peers' leases.
pub(crate) fn apply_changes(
    changes: &[SubscriptionChange],
    connection: u64,
    host: &dyn PubSub,
) -> bool {
    let apply = || {
        host.with_subscriptions(&mut |table| {
            for SubscriptionChange { topic, subscribes, name, .. } in changes {
                name.iter().for_each(|name| table.set(connection, *topic, name, *subscribes));
            }
        })
    };
    // The view stays locked, so that it grants no lease between the check and the change.
    let checked = with_view(host, |view| {
        let is_admitted =
            changes.iter().all(|it| !it.subscribes) || view.admit_subscription(connection);
        is_admitted.then(apply)
    });
    checked
        .unwrap_or_else(|| {
            apply();
            Some(())
        })
        .is_some()
}

pub(crate) fn encode_confirmations(changes: &[SubscriptionChange], protocol: Protocol) -> Bytes {
    let mut bytes = BytesMut::new();
    let mut out = Encoder::new(&mut bytes, protocol);
    for SubscriptionChange { topic, subscribes, name, count } in changes {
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
