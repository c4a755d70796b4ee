//! Wire format of gossip: a node's newest configuration, and the groups that it leads.
//!
//! Each node numbers the changes to its leaderships, starting at 1 after each boot. Its gossip
//! carries its latest number, and the latest one that it has received from the recipient. A node
//! that sees a peer lagging resends the missing changes, so the next gossip repairs any lost
//! message. In a steady state only this summary is sent, however many groups there are.

use kontiki_commands::EventFlags;
use kontiki_kv::{DatabaseKeys, Expiring, KeyCounts, Limit, Policy};
use kontiki_raft::StorageSpace;
use kontiki_shard::Configuration;
use kontiki_types::{Epoch, GroupId, Incarnation, LogTime, NodeId, Term};

use super::{CONFIGURATION, Frame, FrameBuilder, FrameError, GOSSIP, LEADERSHIPS, PeerMessage};

/// The versioned `notify-keyspace-events` setting. The greater of two values wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventSetting {
    /// The number of changes so far.
    pub version: u64,
    /// The setting.
    pub flags: EventFlags,
}

/// The versioned `maxmemory` and `maxmemory-policy` settings. The greater of two values wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LimitSetting {
    /// The number of changes so far.
    pub version: u64,
    /// The settings.
    pub limit: Limit,
}

/// The id of one run of a node, from start to exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootId {
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// The boot counter.
    pub boot: u32,
}

/// The summary of its state that a node periodically sends to each peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// The sender's boot id.
    pub boot_id: BootId,
    /// The epoch of the sender's newest configuration, if it has one.
    pub epoch: Option<Epoch>,
    /// The number of changes to the sender's leaderships.
    pub led: u64,
    /// The highest estimated log time among the groups that the sender leads; zero if it leads
    /// none.
    pub log_time: LogTime,
    /// The recipient's boot id, as known to the sender.
    pub your_boot_id: BootId,
    /// The recipient's last leadership change in that boot that the sender has received.
    pub your_led: u64,
    /// The free space on the sender's disk.
    pub space: StorageSpace,
    /// The number of pub/sub messages sent to the recipient.
    pub publish_count: u64,
    /// The final value of `publish_count` in the sender's previous boot, if known.
    pub publish_count_before_restart: Option<u64>,
    /// The `notify-keyspace-events` setting.
    pub events: EventSetting,
    /// The `maxmemory` settings.
    pub limit: LimitSetting,
    /// The keys of the groups that the sender leads and the receiver does not replicate, if there
    /// are such groups.
    pub keys: Option<KeyCounts>,
}

/// A group that the sender leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedGroup {
    /// The group.
    pub group: GroupId,
    /// The term in which the sender leads it.
    pub term: Term,
    /// The nodes with a voting replica.
    pub voters: Vec<NodeId>,
}

/// A range of changes to the sender's leaderships.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaderships {
    /// The sender's boot id.
    pub boot_id: BootId,
    /// The start of the range, exclusive.
    pub from: u64,
    /// The end of the range, inclusive.
    pub to: u64,
    /// The affected groups that the sender still leads.
    pub groups: Vec<LedGroup>,
}

impl FrameBuilder {
    pub(crate) fn gossip(&mut self, gossip: &Gossip) {
        self.message(GOSSIP, |out| {
            put_boot_id(gossip.boot_id, out);
            // Offset by one, so that zero encodes `None`.
            let epoch = gossip.epoch.map_or(0, |epoch| epoch.0.saturating_add(1));
            out.extend_from_slice(&epoch.to_be_bytes());
            out.extend_from_slice(&gossip.led.to_be_bytes());
            out.extend_from_slice(&gossip.log_time.0.to_be_bytes());
            put_boot_id(gossip.your_boot_id, out);
            out.extend_from_slice(&gossip.your_led.to_be_bytes());
            out.push(match gossip.space {
                StorageSpace::Enough => 0,
                StorageSpace::Reserved => 1,
                StorageSpace::Spent => 2,
            });
            out.extend_from_slice(&gossip.publish_count.to_be_bytes());
            out.extend_from_slice(&gossip.events.version.to_be_bytes());
            out.extend_from_slice(&gossip.events.flags.bits().to_be_bytes());
            out.extend_from_slice(&gossip.limit.version.to_be_bytes());
            out.extend_from_slice(&gossip.limit.limit.bytes.to_be_bytes());
            out.push(gossip.limit.limit.policy.number());
            out.push(u8::from(gossip.keys.is_some()));
            gossip.keys.iter().for_each(|keys| put_key_counts(keys, out));
            out.push(u8::from(gossip.publish_count_before_restart.is_some()));
            out.extend(
                gossip.publish_count_before_restart.iter().flat_map(|sent| sent.to_be_bytes()),
            );
        });
    }

    pub(crate) fn leaderships(&mut self, led: &Leaderships) {
        self.message(LEADERSHIPS, |out| {
            put_boot_id(led.boot_id, out);
            out.extend_from_slice(&led.from.to_be_bytes());
            out.extend_from_slice(&led.to.to_be_bytes());
            for LedGroup { group, term, voters } in &led.groups {
                out.extend_from_slice(&group.0.to_be_bytes());
                out.extend_from_slice(&term.0.to_be_bytes());
                let count = u8::try_from(voters.len()).unwrap_or(u8::MAX);
                out.push(count);
                for voter in voters.iter().take(usize::from(count)) {
                    out.extend_from_slice(&voter.0.to_be_bytes());
                }
            }
        });
    }

    pub(crate) fn configuration(&mut self, configuration: &Configuration) {
        self.message(CONFIGURATION, |out| out.extend_from_slice(&configuration.to_bytes()));
    }
}

impl Frame {
    pub(super) fn gossip(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        Ok(PeerMessage::Gossip(Gossip {
            boot_id: self.boot_id(end)?,
            epoch: self.u64(end)?.checked_sub(1).map(Epoch),
            led: self.u64(end)?,
            log_time: LogTime(self.u64(end)?),
            your_boot_id: self.boot_id(end)?,
            your_led: self.u64(end)?,
            space: self.space(end)?,
            publish_count: self.u64(end)?,
            events: EventSetting {
                version: self.u64(end)?,
                flags: EventFlags::from_bits(self.u16(end)?),
            },
            limit: LimitSetting {
                version: self.u64(end)?,
                limit: Limit { bytes: self.u64(end)?, policy: Policy::numbered(self.u8(end)?) },
            },
            keys: match self.u8(end)? != 0 {
                false => None,
                true => Some(self.key_counts(end)?),
            },
            publish_count_before_restart: match self.u8(end)? != 0 {
                false => None,
                true => Some(self.u64(end)?),
            },
        }))
    }

    fn key_counts(&mut self, end: usize) -> Result<KeyCounts, FrameError> {
        let mut counts =
            KeyCounts { keys: self.u64(end)?, size: self.u64(end)?, ..KeyCounts::default() };
        if self.u8(end)? != 0 {
            let keys = self.u64(end)?;
            let due_sum = u128::from(self.u64(end)?) << 64 | u128::from(self.u64(end)?);
            counts.expiring = Some(Expiring { keys, due_sum });
        }
        for database in &mut counts.others {
            *database = DatabaseKeys { keys: self.u64(end)?, expiring: self.u64(end)? };
        }
        Ok(counts)
    }

    fn space(&mut self, end: usize) -> Result<StorageSpace, FrameError> {
        Ok(match self.u8(end)? {
            0 => StorageSpace::Enough,
            1 => StorageSpace::Reserved,
            2 => StorageSpace::Spent,
            _ => return self.malformed("unknown disk space state"),
        })
    }

    pub(super) fn leaderships(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        let boot_id = self.boot_id(end)?;
        let (from, to) = (self.u64(end)?, self.u64(end)?);
        let mut groups = Vec::new();
        while self.offset < end {
            let (group, term) = (GroupId(self.u32(end)?), Term(self.u64(end)?));
            let voters = (0..self.u8(end)?).map(|_| self.u64(end).map(NodeId));
            groups.push(LedGroup { group, term, voters: voters.collect::<Result<_, _>>()? });
        }
        Ok(PeerMessage::Leaderships(Leaderships { boot_id, from, to, groups }))
    }

    pub(super) fn configuration(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        match Configuration::from_bytes(&self.bytes[self.offset..end]) {
            Ok(configuration) => Ok(PeerMessage::Configuration(configuration.into())),
            Err(_) => self.malformed("a configuration cannot be decoded"),
        }
    }

    pub(super) fn boot_id(&mut self, end: usize) -> Result<BootId, FrameError> {
        Ok(BootId { incarnation: Incarnation(self.u64(end)?), boot: self.u32(end)? })
    }
}

fn put_key_counts(counts: &KeyCounts, out: &mut Vec<u8>) {
    out.extend_from_slice(&counts.keys.to_be_bytes());
    out.extend_from_slice(&counts.size.to_be_bytes());
    out.push(u8::from(counts.expiring.is_some()));
    if let Some(Expiring { keys, due_sum }) = counts.expiring {
        out.extend_from_slice(&keys.to_be_bytes());
        out.extend_from_slice(&due_sum.to_be_bytes());
    }
    for DatabaseKeys { keys, expiring } in counts.others {
        out.extend_from_slice(&keys.to_be_bytes());
        out.extend_from_slice(&expiring.to_be_bytes());
    }
}

pub(super) fn put_boot_id(boot_id: BootId, out: &mut Vec<u8>) {
    out.extend_from_slice(&boot_id.incarnation.0.to_be_bytes());
    out.extend_from_slice(&boot_id.boot.to_be_bytes());
}
