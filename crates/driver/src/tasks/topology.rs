//! Topology discovery: determines after startup whether the store is sharded.
//!
//! A node that has a slot configuration already knows. A node without one may have just joined, or
//! may have been down when sharding was enabled. Its peers may be in the same position, so their
//! gossip proves nothing. The node instead checks with a linearizable read whether the first group
//! serves every slot. Clients wait until the topology is known.

use std::time::Duration;

use kontiki_commands::command::Read;
use kontiki_routing::{FIRST_GROUP, RequestBody, Response, Target};
use kontiki_types::{Instant, Slot};
use kontiki_values::Reply;

use crate::context::{Context, Requester};
use crate::output::Notice;

/// The delay after a failed attempt.
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct TopologyProbe {
    pub(crate) is_known: bool,
    /// The time of the next read, which is the maximum while one is in flight.
    read_at: Instant,
}

impl TopologyProbe {
    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        if context.routing.is_sharded() {
            self.finish(context);
        }
        if self.is_known {
            return Instant::MAX;
        }
        if self.read_at <= context.now {
            self.read_at = Instant::MAX;
            let count = Read::CountSlots { slots: vec![(Slot::default(), Slot::LAST)] };
            context.request(
                (Requester::Topology, 0),
                Target::Group(FIRST_GROUP),
                RequestBody::Read(count),
            );
        }
        self.read_at
    }

    pub(crate) fn on_answer(&mut self, context: &mut Context, answer: &Response) {
        self.read_at = context.now + RETRY_DELAY;
        if let Response::Reply(Reply::Array(reply)) = answer
            && matches!(&reply[..], [_, Reply::Array(unserved)] if unserved.is_empty())
        {
            self.finish(context);
        }
    }

    fn finish(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.is_known, true) {
            context.notify(Notice::TopologyKnown);
        }
    }
}
