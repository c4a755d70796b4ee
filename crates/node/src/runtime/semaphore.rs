//! A weighted, resizable FIFO semaphore.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Arc, PoisonError};

use tokio::sync::oneshot;

use super::sync::{Mutex, MutexGuard};

/// The semaphore. A request larger than the limit is granted if no other permit is held.
pub(crate) struct Pool(Mutex<PoolState>);

struct PoolState {
    limit: usize,
    used: usize,
    queue: VecDeque<(usize, oneshot::Sender<Permit>)>,
}

impl PoolState {
    fn fits(&self, amount: usize) -> bool {
        self.used == 0 || self.used.saturating_add(amount) <= self.limit
    }
}

impl Pool {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(PoolState { limit, used: 0, queue: VecDeque::new() })))
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_limit(self: &Arc<Self>, limit: usize) {
        self.lock().limit = limit;
        self.release(0);
    }

    /// Releases `amount`, and grants the waiting requests that now fit.
    fn release(self: &Arc<Self>, amount: usize) {
        let mut granted = Vec::new();
        let mut state = self.lock();
        state.used -= amount;
        while let Some((amount, waiter)) = state.queue.pop_front() {
            if waiter.is_closed() {
                continue;
            }
            if !state.fits(amount) {
                state.queue.push_front((amount, waiter));
                break;
            }
            state.used += amount;
            granted.push((amount, waiter));
        }
        drop(state);
        for (amount, waiter) in granted {
            // If the waiter has just gone, dropping the permit releases it.
            drop(waiter.send(Permit { pool: Arc::clone(self), amount }));
        }
    }
}

/// A permit, released on drop.
struct Permit {
    pool: Arc<Pool>,
    amount: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pool.release(self.amount);
    }
}

/// A queued request, withdrawn on drop.
struct Waiter {
    pool: Arc<Pool>,
    permit: oneshot::Receiver<Permit>,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.permit.close();
        // The requests behind this one may fit already.
        self.pool.release(0);
    }
}

/// One user's reservation: a held permit, a pending request or neither. Both end on drop.
#[derive(Default)]
pub(crate) struct Reservation {
    held: Option<Permit>,
    waiting: Option<Waiter>,
}

impl Reservation {
    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.waiting.is_some()
    }

    /// Acquires `amount` if it is available and no request is waiting, and returns whether it did.
    /// Otherwise queues a request, which [`Reservation::granted`] awaits.
    pub(crate) fn try_acquire(&mut self, pool: &Arc<Pool>, amount: usize) -> bool {
        let mut state = pool.lock();
        if state.queue.is_empty() && state.fits(amount) {
            state.used += amount;
            drop(state);
            self.held = Some(Permit { pool: Arc::clone(pool), amount });
            return true;
        }
        let (sender, receiver) = oneshot::channel();
        state.queue.push_back((amount, sender));
        drop(state);
        self.waiting = Some(Waiter { pool: Arc::clone(pool), permit: receiver });
        false
    }

    /// Waits until the pending request is granted, or forever if there is none. Cancel safe: the
    /// request keeps its position in the queue.
    pub(crate) async fn granted(&mut self) {
        let Some(waiting) = &mut self.waiting else { return pending().await };
        let permit = (&mut waiting.permit).await;
        (self.held, self.waiting) = (permit.ok(), None);
    }
}
