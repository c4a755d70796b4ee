//! Change feeds, which invalidate client-side caches for the groups that a gateway does not serve.
//!
//! A gateway with tracking clients subscribes to those groups at all peers, and every replica sends
//! it [reports](crate::peer::ChangeReport). A report is a true statement about the log: the entries
//! of this range changed these keys. The gateway therefore takes every report that has a new entry and
//! drops the others, and neither an election nor the crash of one replica interrupts a feed. Replicas
//! batch differently, so a report may overlap an earlier one, and invalidate its keys again. The
//! replica that serves a forwarded write also reports it before it answers.
//!
//! Nothing is retransmitted. A gap between ranges, or silence, empties the caches instead.

mod publisher;
mod subscriber;

use std::time::Duration;

pub(crate) use publisher::Publisher;
pub use subscriber::FeedOutput;
pub(crate) use subscriber::Subscriber;

/// The interval at which a gateway renews its subscription. The replies are the feeds' heartbeats.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// The silence after which either side gives up on the other.
const FEED_TIMEOUT: Duration = Duration::from_secs(2);
