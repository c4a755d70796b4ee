//! Wire format of the change feeds, in the log codec.

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_types::{ClientId, GroupId, Index};
use kontiki_values::codec::{Field, decode_exact, fields, tagged};

use super::{FEED, Frame, FrameBuilder, FrameError};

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
    /// Decodes the next message if it belongs to a change feed.
    #[inline]
    pub(crate) fn next_feed_message(&mut self) -> Result<Option<FeedMessage>, FrameError> {
        let end = self.bytes.len();
        if self.bytes.get(self.offset) != Some(&FEED) {
            return Ok(None);
        }
        self.offset += 1;
        let length = self.u32(end)? as usize;
        // Copied, since a key that waits in a client's output would keep the whole frame alive.
        let bytes = Bytes::copy_from_slice(self.take(length, end)?);
        let decoded = decode_exact(&bytes, "change feed message");
        decoded.map(Some).or_else(|_| self.malformed("a change feed message cannot be decoded"))
    }
}
