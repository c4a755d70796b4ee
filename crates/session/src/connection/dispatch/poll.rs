//! Polling with a non-blocking `XREADGROUP`.
//!
//! The command is a write, so a polling loop would fill the log. The repetition of a poll that found
//! nothing therefore starts as a read. Busy consumers and pipelines keep their single round trip.

use kontiki_kv::command::Parsed;
use kontiki_kv::command::streams::XReadGroup;

use crate::connection::{Connection, Step};
use crate::host::Host;

impl Connection {
    /// Routes a command that could block, but lacks the option.
    pub(super) fn route_poll(&mut self, command: Parsed, host: &dyn Host) -> Step {
        let Some(poll) = command.data::<XReadGroup>() else { return self.route(command, host) };
        // A hash, since the command would keep the socket buffer alive.
        let mut encoded = Vec::new();
        kontiki_kv::command::Command::put(poll, &mut encoded);
        let hash = kontiki_kv::hash64(0, &encoded);
        let is_repeated = std::mem::replace(&mut self.last_poll, hash) == hash;
        self.multi.mark_poll();
        if is_repeated
            && self.was_poll_empty
            && self.queue.is_empty()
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
