//! Backpressure for `PUBLISH`.
//!
//! A message counts against a window until the peers have received it. While the window is full,
//! publishers wait in order. Small and large messages have separate windows, so that a burst of large
//! ones stops no other publisher.

use std::collections::{BTreeMap, VecDeque};

use kontiki_routing::{Message, MessageBytes};

/// The bytes in flight from which publishers wait. Both windows fit a peer's send queue.
pub(super) const WINDOW_BYTES: u64 = 4 << 20;

#[derive(Debug, Default)]
struct Lane {
    /// The waiting connections in order, each with its bytes.
    queue: VecDeque<(u64, u64)>,
    /// The bytes of the connections that were woken, and have yet to publish.
    reserved: u64,
}

#[derive(Clone, Copy, Debug)]
struct Publisher {
    is_large: bool,
    /// Its reserved bytes, once it was woken.
    reserved: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct PublishWindow {
    published: MessageBytes,
    released: MessageBytes,
    /// The lanes of small and of large messages.
    lanes: [Lane; 2],
    publishers: BTreeMap<u64, Publisher>,
}

impl PublishWindow {
    /// Returns whether a connection may publish these bytes now. If not, it joins the queue.
    pub(super) fn admit(&mut self, connection: u64, bytes: MessageBytes) -> bool {
        if let Some(publisher) = self.publishers.get(&connection) {
            let is_woken = publisher.reserved.is_some();
            if is_woken {
                self.remove(connection);
            }
            return is_woken;
        }
        let is_large = bytes.large > 0;
        if self.lanes[usize::from(is_large)].queue.is_empty() && self.has_room(is_large) {
            return true;
        }
        self.lanes[usize::from(is_large)].queue.push_back((connection, bytes.total()));
        self.publishers.insert(connection, Publisher { is_large, reserved: None });
        false
    }

    pub(super) fn charge(&mut self, message: &Message) {
        self.published += MessageBytes::of(message);
    }

    /// Sets the total of the published bytes that are no longer in flight.
    pub(super) fn set_released(&mut self, released: MessageBytes) {
        self.released = released;
    }

    /// Adds the waiting connections for which there is room to `woken`.
    pub(super) fn wake(&mut self, woken: &mut Vec<u64>) {
        for is_large in [false, true] {
            while self.has_room(is_large)
                && let lane = &mut self.lanes[usize::from(is_large)]
                && let Some((connection, bytes)) = lane.queue.pop_front()
            {
                // It may have closed.
                if let Some(publisher) = self.publishers.get_mut(&connection) {
                    publisher.reserved = Some(bytes);
                    lane.reserved += bytes;
                    woken.push(connection);
                }
            }
        }
    }

    /// Forgets a connection, and frees its reservation.
    pub(super) fn remove(&mut self, connection: u64) {
        if let Some(Publisher { is_large, reserved }) = self.publishers.remove(&connection) {
            self.lanes[usize::from(is_large)].reserved -= reserved.unwrap_or(0);
        }
    }

    fn has_room(&self, is_large: bool) -> bool {
        let MessageBytes { small, large } = self.published - self.released;
        let in_flight = if is_large { large } else { small };
        in_flight + self.lanes[usize::from(is_large)].reserved < WINDOW_BYTES
    }
}

#[cfg(test)]
mod tests {
    use kontiki_routing::Topic;

    use super::*;

    fn message(bytes: u64) -> Message {
        Message {
            topic: Topic::Channel,
            channel: "c".into(),
            payload: vec![0; bytes as usize].into(),
        }
    }

    fn publish(window: &mut PublishWindow, connection: u64, message: &Message) -> bool {
        window
            .admit(connection, MessageBytes::of(message))
            .then(|| window.charge(message))
            .is_some()
    }

    fn release_all(window: &mut PublishWindow) -> Vec<u64> {
        let mut woken = Vec::new();
        window.set_released(window.published);
        window.wake(&mut woken);
        woken
    }

    #[test]
    fn large_publishers_take_turns_and_small_ones_pass() {
        let (mut window, large) = (PublishWindow::default(), message(WINDOW_BYTES / 2));
        let admitted = [1, 2, 3, 4, 5, 3].map(|id| publish(&mut window, id, &large));
        assert_eq!(admitted, [true, true, false, false, false, false]);
        assert!(publish(&mut window, 6, &message(10)));
        assert_eq!(release_all(&mut window), [3, 4]);
        assert!(!publish(&mut window, 1, &large), "it is behind connection 5");
        assert_eq!(release_all(&mut window), [0; 0], "the room is reserved");
        assert!(publish(&mut window, 3, &large) && publish(&mut window, 4, &large));
        assert_eq!(release_all(&mut window), [5, 1]);
    }

    #[test]
    fn closed_connections_leave_their_turn_to_the_next() {
        let (mut window, large) = (PublishWindow::default(), message(WINDOW_BYTES));
        (1..=4).for_each(|id| assert_eq!(publish(&mut window, id, &large), id == 1));
        assert_eq!(release_all(&mut window), [2]);
        [2, 3].into_iter().for_each(|id| window.remove(id));
        assert_eq!(release_all(&mut window), [4]);
    }
}
