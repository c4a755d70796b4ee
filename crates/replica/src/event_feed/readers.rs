//! The peers that read the event feeds, as a replica knows them.

use std::collections::BTreeMap;

use kontiki_shard::GroupRef;
use kontiki_types::{CollectBTree, Index, Instant, NodeId};

use super::READER_TIMEOUT;
use super::backlog::AGE_MAX;
use crate::peer::CursorReport;

#[derive(Clone, Copy, Debug)]
struct PeerCursor {
    position: Option<Index>,
    is_streamed: bool,
    /// The end of the last batch that was sent. The next one waits for its acknowledgement.
    sent: Index,
}

#[derive(Debug)]
struct Reader {
    cursors: BTreeMap<GroupRef, PeerCursor>,
    reported_at: Instant,
}

/// The cursors of the peers with subscribers. They include groups without a local replica, so that a
/// new replica knows its readers from its first entry on.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    active: BTreeMap<NodeId, Reader>,
    /// The readers that have stopped reporting. Nothing waits for them, but their events are kept.
    silent: BTreeMap<NodeId, Reader>,
}

impl Readers {
    /// Replaces a peer's cursors.
    pub(crate) fn on_report(&mut self, peer: NodeId, cursors: &[CursorReport], now: Instant) {
        self.silent.remove(&peer);
        let old = self.active.remove(&peer).map(|reader| reader.cursors).unwrap_or_default();
        let cursors = cursors.iter().map(|&CursorReport { group, position, is_streamed }| {
            let sent = old.get(&group).map_or(Index(0), |cursor| cursor.sent);
            (group, PeerCursor { position, is_streamed, sent })
        });
        self.active.insert(peer, Reader { cursors: cursors.collect_btree(), reported_at: now });
    }

    pub(crate) fn on_ack(&mut self, peer: NodeId, group: GroupRef, position: Index) {
        if let Some(cursor) = self.cursor_mut(peer, group) {
            cursor.position = cursor.position.max(Some(position));
        }
    }

    pub(crate) fn record_sent(&mut self, peer: NodeId, group: GroupRef, upto: Index) {
        self.cursor_mut(peer, group).into_iter().for_each(|cursor| cursor.sent = upto);
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        let is_silent =
            |_: &_, reader: &mut Reader| now.since(reader.reported_at) >= READER_TIMEOUT;
        self.silent.extend(self.active.extract_if(.., is_silent));
        self.silent.retain(|_, reader| now.since(reader.reported_at) < AGE_MAX);
    }

    /// Returns whether any reader, even a silent one, has yet to deliver the entry `index`.
    pub(crate) fn lack(&self, group: GroupRef, index: Index) -> bool {
        let readers = self.active.values().chain(self.silent.values());
        readers
            .filter_map(|it| it.cursors.get(&group))
            .any(|it| it.position.unwrap_or_default() < index)
    }

    /// Returns the readers of a group, each with the entry up to which it has delivered the events.
    pub(crate) fn positions(&self, group: GroupRef) -> impl Iterator<Item = (NodeId, Index)> {
        self.cursors(group).map(|(peer, cursor)| (peer, cursor.position.unwrap_or_default()))
    }

    /// Returns the readers that wait for the next batch of a group's stream, with their positions.
    pub(crate) fn ready(&self, group: GroupRef) -> Vec<(NodeId, Index)> {
        let ready = self.cursors(group).filter_map(|(peer, cursor)| {
            let is_ready = |position: &Index| cursor.is_streamed && cursor.sent <= *position;
            Some((peer, cursor.position.filter(is_ready)?))
        });
        ready.collect()
    }

    fn cursors(&self, group: GroupRef) -> impl Iterator<Item = (NodeId, &PeerCursor)> {
        self.active
            .iter()
            .filter_map(move |(&peer, reader)| Some((peer, reader.cursors.get(&group)?)))
    }

    fn cursor_mut(&mut self, peer: NodeId, group: GroupRef) -> Option<&mut PeerCursor> {
        self.active.get_mut(&peer)?.cursors.get_mut(&group)
    }
}
