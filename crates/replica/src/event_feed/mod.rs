//! Event feeds: the delivery of logged messages and keyspace notifications, in log order.
//!
//! Every replica keeps the recent events of its log in a *backlog*. A node with subscribers has one
//! *cursor* per group: the index up to which it has delivered that group's events. It advances the
//! cursor with [batches](crate::peer::EventBatch) from any backlog, its own or a peer's. A batch is a
//! true statement about a range of the log, so its origin does not matter: an election, a snapshot
//! or a moved replica neither repeats, reorders nor loses an event.
//!
//! - The node reports its cursors to all peers periodically. Replicas that are ahead say so.
//! - If no local replica keeps up, the leader streams the events, one batch per acknowledgement.
//! - Whatever the stream has lost is requested from a replica that is ahead.
//! - If no backlog reaches back to the cursor, events are lost, and their subscribers are
//!   disconnected. A backlog's [horizon](crate::peer::Horizon) tells whether any were messages.

mod backlog;
mod cursors;
mod readers;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(crate) use backlog::{Backlogs, Event};
pub(crate) use cursors::Cursors;
pub(crate) use readers::Readers;

/// The interval at which a node reports its cursors.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The silence after which a replica neither streams to a reader nor waits for it.
const READER_TIMEOUT: Duration = Duration::from_secs(2);
