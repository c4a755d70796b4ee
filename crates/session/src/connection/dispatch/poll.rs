//! Polling with a non-blocking `XREADGROUP`.
//!
//! The command is a write, so a polling loop would fill the log. After a poll that found nothing,
//! the next therefore starts as a read. Busy consumers and pipelines keep their single round trip.

use kontiki_kv::command::Parsed;
use kontiki_kv::command::streams::XReadGroup;

use crate::connection::{Connection, Step};
use crate::host::Host;

/// The polls that skip the read after a pipelined one, since each read stalls the connection.
const DIRECT_POLLS: u8 = 8;

impl Connection {
    /// Routes a command that could block, but lacks the option.
    pub(super) fn route_poll(&mut self, command: Parsed, host: &dyn Host) -> Step {
        let Some(poll) = command.data::<XReadGroup>() else { return self.route(command, host) };
        self.direct_polls =
            if self.queue.is_empty() { self.direct_polls.saturating_sub(1) } else { DIRECT_POLLS };
        self.multi.mark_poll();
        if self.was_poll_empty
            && self.direct_polls == 0
            && !command.is_no_touch()
            && let Some(blocking) = poll.to_blocking(0)
        {
            let mut step = self.route_blocking(blocking, host);
            if let Step::Blocking(blocked) = &mut step {
                blocked.expire();
            }
            return step;
        }
        self.route(command, host)
    }
}
