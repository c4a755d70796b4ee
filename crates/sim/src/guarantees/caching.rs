//! Client-side caches, in the default mode and with `BCAST`. Once the store is quiet, no cached value
//! is stale.
//!
//! Each key is written once, shortly after the clients have cached its absence. No later write can
//! thus make up for a missed invalidation.

use std::collections::BTreeSet;

use kontiki_resp::Reply;

use super::link::{Link, LinkEvent, Turn, number_in};
use crate::invariants::{Checked, Violation};

#[derive(Default)]
pub(super) struct CachingClients {
    writer: Link<usize>,
    next_key: usize,
    written: BTreeSet<usize>,
    /// The caches, of which every second one uses `BCAST`.
    caches: [Cache; 4],
}

#[derive(Default)]
struct Cache {
    link: Link<CacheRequest>,
    /// The keys that are cached as absent.
    absent: BTreeSet<usize>,
    /// The key being read, unless it was invalidated meanwhile.
    reading: Option<usize>,
}

enum CacheRequest {
    Track,
    Read,
}

impl CachingClients {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) {
        for event in self.writer.receive(turn) {
            if let LinkEvent::Reply(key, Reply::Simple(_)) = event {
                self.written.insert(key);
            }
        }
        if self.writer.is_idle() && turn.is_due(150) && self.writer.ensure_connected(turn) {
            let key = self.next_key;
            self.next_key += 1;
            self.writer.send(turn, key, &[&["SET", &format!("cached:{key}"), "1"]]);
        }
        for (position, cache) in self.caches.iter_mut().enumerate() {
            cache.receive(turn);
            cache.send(turn, position % 2 == 1, self.next_key);
        }
    }

    pub(super) fn check_settled(&self) -> Checked {
        for (position, cache) in self.caches.iter().enumerate() {
            if let Some((key, node)) =
                cache.absent.intersection(&self.written).next().zip(cache.link.node())
            {
                let mode = if position % 2 == 1 { "BCAST" } else { "tracking" };
                let message =
                    format!("a {mode} client of node {node} still caches cached:{key} as absent");
                return Err(Violation::new("No cached value stays stale", message));
            }
        }
        Ok(())
    }
}

impl Cache {
    fn receive(&mut self, turn: &mut Turn<'_>) {
        for event in self.link.receive(turn) {
            match event {
                LinkEvent::Reply(CacheRequest::Read, Reply::Null) => {
                    self.absent.extend(self.reading.take())
                }
                LinkEvent::Reply(CacheRequest::Track, Reply::Error(_)) => self.close(turn),
                LinkEvent::Reply(..) => {}
                LinkEvent::Push(parts, _) => match parts.get(1) {
                    Some(Reply::Array(keys)) => {
                        for key in keys.iter().filter_map(number_in) {
                            self.absent.remove(&key);
                            self.reading.take_if(|reading| *reading == key);
                        }
                    }
                    _ => (self.absent, self.reading) = Default::default(),
                },
                LinkEvent::Closed(_) => self.close(turn),
            }
        }
    }

    fn close(&mut self, turn: &mut Turn<'_>) {
        self.link.close(turn);
        (self.absent, self.reading) = Default::default();
    }

    fn send(&mut self, turn: &mut Turn<'_>, is_broadcast: bool, next_key: usize) {
        if turn.is_due(2) {
            self.close(turn);
        }
        if !self.link.is_idle() || !turn.is_due(200) {
            return;
        }
        if self.link.node().is_some() {
            let key = next_key + turn.random.below(2) as usize;
            if !self.absent.contains(&key) {
                self.reading = Some(key);
                self.link.send(turn, CacheRequest::Read, &[&["GET", &format!("cached:{key}")]]);
            }
        } else if self.link.ensure_connected(turn) {
            let command = ["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "cached:"];
            self.link.send(
                turn,
                CacheRequest::Track,
                &[&command[..if is_broadcast { 6 } else { 3 }]],
            );
        }
    }
}
