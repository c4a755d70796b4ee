//! Wire format of the change feeds, in the log codec.

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_types::codec::{Field, fields, tagged};
use kontiki_types::{ClientId, GroupId, Index};
use kontiki_values::codec::decode_exact;

use super::{FEED, Frame, FrameBuilder, FrameError, PeerMessage};

/// A message of the change feeds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FeedMessage {
    /// A request for the reports of these groups, which replaces the sender's previous one.
    Subscribe(Vec<GroupId>),
    /// A report with the generation of its group, since a group that joins again starts a new log.
    Report(u64, ChangeReport),
}

/// The keys that the entries after `after`, up to `upto`, have changed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ChangeReport {
    pub(crate) group: GroupId,
    pub(crate) after: Index,
    pub(crate) upto: Index,
    /// The keys with their writers, or `None` for all keys.
    pub(crate) keys: Option<Vec<(Option<ClientId>, Bytes)>>,
    /// The transaction that has made all the changes, if a single one has.
    pub(crate) txn: Option<TxnId>,
}

tagged!(FeedMessage, "change feed message", {
    0 => Subscribe { 0: groups }
    2 => Report { 0: generation, 1: report }
});
fields!(ChangeReport { group, after, upto, keys, txn });

impl FrameBuilder {
    pub(crate) fn feed(&mut self, message: &FeedMessage) {
        self.message(FEED, |out| message.put(out));
    }
}

impl Frame {
    pub(super) fn feed(&self, end: usize) -> Result<PeerMessage, FrameError> {
        let decoded = decode_exact(&self.copy_until(end), "change feed message");
        decoded
            .map(PeerMessage::Feed)
            .or_else(|_| self.malformed("a change feed message cannot be decoded"))
    }
}
