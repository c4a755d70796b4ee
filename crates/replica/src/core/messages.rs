//! Messages between clients of different nodes, and what clients hear of keys.
//!
//! # Messages
//! They arrive in order for each sender, each at most once.
//!
//! A node numbers what it sends to each other node, and says in its news how far it is. Who finds a gap, or
//! another life of the sender, may have missed messages. Then the connections of its subscribers are closed:
//! that is how a client of Redis learns that it may have missed something.
//!
//! # Keys
//! `notify-keyspace-events` holds for the cluster: the setting that was made last goes round with the news. A node
//! tells its clients what becomes of keys when it applies the entry itself, so nothing is lost or told twice
//! when a leader changes. Nodes without a replica of the group hear of it from the leader, as messages.

use std::collections::BTreeMap;

use kontiki_kv::{EventFlags, KeyEvent};
use kontiki_types::{GroupId, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::peer::{EventSetting, Life, Published};
use crate::subscriptions::Message;

/// What has gone between this node and the others.
#[derive(Debug, Default)]
pub(super) struct Mail {
    ways: BTreeMap<NodeId, Way>,
    /// Which events of keys clients hear of. The latest word of any node holds.
    events: EventSetting,
}

#[derive(Debug, Default)]
struct Way {
    /// Messages for the other node so far.
    sent: u64,
    /// Whether the other node's build knows messages.
    is_open: bool,
    /// The other node's life, and the last message of it that was heard, or found to be missed.
    life: Option<Life>,
    heard: u64,
}

impl Core {
    /// A client of this node has published a message: it goes to all other nodes.
    pub fn publish(&mut self, message: &Message) {
        let peers: Vec<NodeId> = self.infos.keys().copied().collect();
        peers.into_iter().for_each(|peer| self.send_message(peer, message));
    }

    fn send_message(&mut self, to: NodeId, message: &Message) {
        let way = self.mail.ways.entry(to).or_default();
        way.sent += 1;
        let number = way.sent;
        if way.is_open {
            let life = self.life();
            self.frames.to(to).published(life, number, message);
        }
    }

    /// An operator has changed which events of keys clients hear of.
    pub fn set_events(&mut self, flags: EventFlags) {
        let version = self.mail.events.version + 1;
        self.mail.events = EventSetting { version, flags };
        self.effects.push(Effect::Events(flags));
        self.tell_news_to_all();
    }

    /// Which events of keys clients hear of.
    pub(super) fn event_setting(&self) -> EventSetting {
        self.mail.events
    }

    /// Another node's word of the same.
    pub(super) fn hear_events(&mut self, setting: EventSetting) {
        if self.mail.events < setting {
            self.mail.events = setting;
            self.effects.push(Effect::Events(setting.flags));
        }
    }

    /// What became of keys by entries of a group that were applied here.
    pub fn told(&mut self, group: GroupId, events: Vec<KeyEvent>) {
        if events.is_empty() {
            return;
        }
        let flags = self.mail.events.flags;
        let others = self.without_replica(group);
        for message in events.iter().flat_map(|event| Message::of(event, flags)) {
            others.iter().for_each(|node| self.send_message(*node, &message));
            self.effects.push(Effect::Publish(message));
        }
    }

    /// The nodes that have no replica of a group, if this node leads it.
    pub(super) fn without_replica(&self, group: GroupId) -> Vec<NodeId> {
        let Some(group) = self.groups.get(group).filter(|group| group.is_leader()) else {
            return Vec::new();
        };
        let members: Vec<NodeId> =
            group.consensus().membership().members().map(|member| member.node).collect();
        self.infos.keys().copied().filter(|node| !members.contains(node)).collect()
    }

    /// How many messages there were for another node.
    pub(super) fn mail_sent(&self, to: NodeId) -> u64 {
        self.mail.ways.get(&to).map_or(0, |way| way.sent)
    }

    pub(super) fn hear_published(&mut self, from: NodeId, published: Published) {
        let Published { life, number, message } = published;
        self.hear_mail_count(from, life, number - 1);
        let way = self.mail.ways.entry(from).or_default();
        if way.heard < number {
            way.heard = number;
            self.effects.push(Effect::Publish(message));
        }
    }

    /// Another node says how many messages it has sent to this node so far.
    pub(super) fn hear_mail_count(&mut self, from: NodeId, life: Life, sent: u64) {
        let way = self.mail.ways.entry(from).or_default();
        way.is_open = true;
        let is_other = way.life.replace(life).is_some_and(|known| known != life);
        if is_other {
            way.heard = 0;
        }
        if is_other || way.heard < sent {
            way.heard = sent;
            self.effects.push(Effect::Missed);
        }
    }
}
