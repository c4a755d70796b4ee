//! Wire format of the [event feeds](crate::event_feed), and of the flow control of plain messages.
//! Both need cluster version 7.

use kontiki_routing::{Message, MessageBytes};
use kontiki_shard::GroupRef;
use kontiki_types::Index;
use kontiki_types::codec::{self, fields, tagged};

use super::{BootId, EVENTS, Frame, FrameBuilder, FrameError, PeerMessage};

/// The version of the encoding.
const FORMAT: u8 = 1;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum EventMessage {
    /// All cursors of the sender. A replica answers with a batch without events.
    Report {
        cursors: Vec<CursorReport>,
    },
    /// The position of one cursor, and possibly a request for the next batch.
    Ack {
        group: GroupRef,
        position: Index,
        wants_more: bool,
    },
    Batch {
        batch: EventBatch,
    },
    /// A marker behind this many bytes of plain messages.
    Probe {
        boot_id: BootId,
        sent: MessageBytes,
    },
    /// The answer to a probe.
    Echo {
        boot_id: BootId,
        sent: MessageBytes,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CursorReport {
    pub(crate) group: GroupRef,
    /// The entry up to which the events are delivered, or `None` if the cursor has not started.
    pub(crate) position: Option<Index>,
    /// Whether the leader should send the events, because no local replica keeps up.
    pub(crate) is_streamed: bool,
}

/// The last entries whose messages, and whose notifications, a backlog lacks or may lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Horizon {
    pub(crate) messages: Index,
    pub(crate) notifications: Index,
}

impl Horizon {
    pub(crate) fn last(self) -> Index {
        self.messages.max(self.notifications)
    }
}

/// All events of the entries after both `after` and the horizon, up to `upto`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EventBatch {
    pub(crate) group: GroupRef,
    pub(crate) after: Index,
    pub(crate) upto: Index,
    pub(crate) events: Vec<(Index, Message)>,
    pub(crate) horizon: Horizon,
    /// The last entry that has events, as far as the replica has applied its log, or that may have.
    pub(crate) head: Index,
    /// The group's commit index, if the replica knows a current one.
    pub(crate) commit: Option<Index>,
    /// The end of the log when the replica was opened.
    pub(crate) recovered: Index,
}

fields!(CursorReport { group, position, is_streamed });
fields!(Horizon { messages, notifications });
fields!(EventBatch { group, after, upto, events, horizon, head, commit, recovered });
tagged!(EventMessage, "event feed message", {
    1 => Report { cursors }
    2 => Ack { group, position, wants_more }
    3 => Batch { batch }
    4 => Probe { boot_id, sent }
    5 => Echo { boot_id, sent }
});

impl FrameBuilder {
    pub(crate) fn events(&mut self, message: &EventMessage) {
        self.message(EVENTS, |out| {
            out.push(FORMAT);
            codec::Field::put(message, out);
        });
    }
}

impl Frame {
    pub(super) fn events(&self, end: usize) -> Result<PeerMessage, FrameError> {
        // A slice would pin the whole frame, so only a message that is most of it shares it.
        let is_shared = end - self.offset > self.bytes.len() / 8 * 7;
        let bytes =
            if is_shared { self.bytes.slice(self.offset..end) } else { self.copy_until(end) };
        codec::from_shared_bytes(FORMAT, &bytes)
            .map(PeerMessage::Events)
            .or_else(|_| self.malformed("an event feed message cannot be decoded"))
    }
}
