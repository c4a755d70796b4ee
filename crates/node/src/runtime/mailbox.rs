//! Multi-producer queues whose consumer drains all items at once.
//!
//! The queues are unbounded, because every producer is bounded at its source. A connection has at
//! most one pipeline of unanswered requests, the number of connections is limited, peers are
//! bounded by the core's in-flight window, and each stage only responds to the work it was given.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::monitor::Monitor;
use super::perturbation::hand_over;

/// The sending side. Clones send to the same receiver.
pub(crate) struct Sender<T>(Arc<Monitor<Vec<T>>>);

/// The receiving side, used by a single thread.
pub(crate) struct Receiver<T>(Arc<Monitor<Vec<T>>>);

pub(crate) fn mailbox<T>() -> (Sender<T>, Receiver<T>) {
    let queue = Arc::new(Monitor::new(Vec::new(), |items| !items.is_empty()));
    (Sender(Arc::clone(&queue)), Receiver(queue))
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Sender<T> {
    pub(crate) fn send(&self, item: T) {
        self.send_all(std::iter::once(item));
    }

    /// Sends several items with one wake-up.
    pub(crate) fn send_all(&self, items: impl IntoIterator<Item = T>) {
        hand_over();
        self.0.update(|queue| queue.extend(items));
    }
}

impl<T> Receiver<T> {
    /// Moves all queued items to `items`, blocking until there is one or `timeout` expires. It may
    /// also return early.
    pub(crate) fn receive(&self, items: &mut Vec<T>, timeout: Option<Duration>) {
        self.0.wait(timeout, |queue| move_all(queue, items));
        hand_over();
    }
}

fn move_all<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    if to.is_empty() {
        std::mem::swap(from, to);
    } else {
        to.append(from);
    }
}

/// The sending side of the event loop's queue.
pub(crate) struct InboxSender<T>(Arc<Inbox<T>>);

/// The event loop's queue, awaited by a task instead of a thread. If that task shares a thread with
/// the sockets, a request reaches the core and returns without any thread wake-up.
pub(crate) struct Inbox<T> {
    items: Mutex<Vec<T>>,
    arrived: Notify,
}

pub(crate) fn inbox<T>() -> (InboxSender<T>, Arc<Inbox<T>>) {
    let inbox = Arc::new(Inbox { items: Mutex::new(Vec::new()), arrived: Notify::new() });
    (InboxSender(Arc::clone(&inbox)), inbox)
}

impl<T> Clone for InboxSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> InboxSender<T> {
    pub(crate) fn send(&self, item: impl Into<T>) {
        self.push(item.into());
    }

    fn push(&self, item: T) {
        hand_over();
        let mut queue = self.0.items.lock().unwrap_or_else(PoisonError::into_inner);
        let was_empty = queue.is_empty();
        queue.push(item);
        drop(queue);
        // The sender of the first item wakes the loop, which takes all of them.
        if was_empty {
            self.wake();
        }
    }

    /// Wakes the event loop without an item.
    pub(crate) fn wake(&self) {
        self.0.arrived.notify_one();
    }
}

impl<T> Inbox<T> {
    /// Waits until items arrive. Cancel safe.
    pub(crate) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Appends all queued items to `items`.
    pub(crate) fn take(&self, items: &mut Vec<T>) {
        move_all(&mut self.items.lock().unwrap_or_else(PoisonError::into_inner), items);
        hand_over();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receive_drains_all_items() {
        let (sender, receiver) = mailbox();
        sender.send_all([1, 2]);
        sender.send(3);
        let mut items = Vec::new();
        receiver.receive(&mut items, None);
        assert_eq!(items, [1, 2, 3]);
    }

    #[test]
    fn send_wakes_receiver() {
        let (sender, receiver) = mailbox();
        let thread = std::thread::spawn(move || {
            let mut items = Vec::new();
            while items.len() < 100 {
                receiver.receive(&mut items, Some(Duration::from_secs(10)));
            }
            items
        });
        for item in 0..100 {
            sender.send(item);
        }
        assert_eq!(thread.join().expect("no panic"), (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn receive_times_out() {
        let (_sender, receiver) = mailbox::<u8>();
        let mut items = Vec::new();
        receiver.receive(&mut items, Some(Duration::from_millis(1)));
        assert!(items.is_empty());
    }
}
