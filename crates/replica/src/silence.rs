//! The conclusions that a node draws from a peer's silence: the time since its last frame.
//!
//! Every node sends a frame to each peer at least every
//! [`info_interval`](crate::GroupConfig::info_interval), so all of these mean lost frames. The shortest
//! threshold, after which quiescent groups wake, follows the election timeout, and is therefore a
//! setting: [`silent_after`](crate::GroupConfig::silent_after).

use std::time::Duration;

/// The link from the peer counts as broken, and its health report expires.
pub(crate) const LINK_BROKEN: Duration = Duration::from_secs(1);

/// The peer counts as down, for routing, placement and status reports. Elections do not use it.
pub(crate) const DOWN: Duration = Duration::from_secs(2);

/// The peer is presumed to be stopped, and not to be restarting.
pub(crate) const STOPPED: Duration = Duration::from_secs(10);

/// The peer's settings no longer hold up a change of the others' settings.
pub(crate) const SETTINGS_EXPIRED: Duration = Duration::from_secs(60);
