//! Sentinel clients that share a queue. They are served again during a permanent fault, and an element
//! is lost only with the reply to its pop.
//!
//! Like most libraries, a client asks for the master only when its connection has closed or timed out.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use super::link::{Link, LinkEvent, Turn, number_in};
use crate::invariants::{Checked, Violation};

const QUEUE: &str = "sentinel:queue";
const PROPERTY: &str = "An element is lost only with the reply to its pop";

#[derive(Default)]
pub(super) struct SentinelClients {
    /// A producer and two consumers.
    clients: [SentinelClient; 3],
    next_element: usize,
    pushed: BTreeSet<usize>,
    popped: BTreeSet<usize>,
    lost_replies: usize,
}

struct SentinelClient {
    sentinel: Link<()>,
    master: Link<QueueRequest>,
    served_at: Instant,
}

impl Default for SentinelClient {
    fn default() -> Self {
        let sentinel = Link::with_timeout(Duration::from_secs(1));
        Self { sentinel, master: Link::default(), served_at: Instant(0) }
    }
}

#[derive(PartialEq)]
enum QueueRequest {
    Push(usize),
    Pop,
}

impl SentinelClients {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) -> Checked {
        for position in 0..self.clients.len() {
            for event in self.clients[position].master.receive(turn) {
                if matches!(&event, LinkEvent::Reply(_, reply) if !matches!(reply, Reply::Error(_)))
                {
                    self.clients[position].served_at = turn.cluster.now();
                }
                self.record(event)?;
            }
            let client = &mut self.clients[position];
            if client.master.node().is_none() {
                client.find_master(turn);
            } else if client.master.is_idle() && position > 0 {
                client.master.send(turn, QueueRequest::Pop, &[&["BRPOP", QUEUE, "1"]]);
            } else if client.master.is_idle() && turn.is_due(150) {
                self.next_element += 1;
                let (request, element) =
                    (QueueRequest::Push(self.next_element), self.next_element.to_string());
                client.master.send(turn, request, &[&["LPUSH", QUEUE, &element]]);
            }
        }
        Ok(())
    }

    fn record(&mut self, event: LinkEvent<QueueRequest>) -> Checked {
        match event {
            LinkEvent::Reply(QueueRequest::Push(element), Reply::Integer(_)) => {
                self.pushed.extend([element])
            }
            LinkEvent::Reply(QueueRequest::Pop, Reply::Array(reply)) => {
                let element = reply.last().and_then(number_in);
                if element.is_none_or(|element| !self.popped.insert(element)) {
                    return Err(Violation::new("An element is popped once", format!("{reply:?}")));
                }
            }
            LinkEvent::Reply(QueueRequest::Pop, Reply::Error(line)) => {
                self.lost_replies += usize::from(line.starts_with(b"UNKNOWN"));
            }
            LinkEvent::Closed(lost) => {
                self.lost_replies += usize::from(lost.contains(&QueueRequest::Pop))
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn check_settled(&self) -> Checked {
        let missing: Vec<&usize> = self.pushed.difference(&self.popped).collect();
        if missing.len() <= self.lost_replies {
            return Ok(());
        }
        let message = format!("{missing:?} are missing, after {} lost replies", self.lost_replies);
        Err(Violation::new(PROPERTY, message))
    }

    pub(super) fn check_served(&self, now: Instant, time: Duration) -> Checked {
        self.clients.iter().find(|client| now.since(client.served_at) > time).map_or(
            Ok(()),
            |client| {
                let (master, wait) = (client.master.node(), now.since(client.served_at));
                let message = format!("a client of {master:?} was last served {wait:?} ago");
                Err(Violation::new("A Sentinel client is served", message))
            },
        )
    }
}

impl SentinelClient {
    fn find_master(&mut self, turn: &mut Turn<'_>) {
        for event in self.sentinel.receive(turn) {
            self.sentinel.close(turn);
            if let LinkEvent::Reply((), Reply::Integer(master)) = event {
                self.master.connect(turn, Some(NodeId(master.unsigned_abs())));
                return;
            }
        }
        if self.sentinel.is_idle() && self.sentinel.ensure_connected(turn) {
            self.sentinel.send(turn, (), &[&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]]);
        }
    }
}
