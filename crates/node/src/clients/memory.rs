//! The node's [`MemoryPool`], shared between threads, and each connection's account in it.

use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::memory_pool::{MemoryPool, Need, PURPOSES, Purpose, QUEUES, SizeClass};

/// A connection in the pool's queue.
#[derive(Clone, Default)]
pub(crate) struct Waiter(Arc<WaiterState>);

#[derive(Default)]
struct WaiterState {
    /// A bit for each [queue](Need::queue) in which it was refused, and has not been woken since.
    asleep: AtomicU8,
    woken: Notify,
}

impl PartialEq for Waiter {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

pub(crate) struct ClientMemory {
    pool: Mutex<MemoryPool<Waiter>>,
    /// A copy of [`MemoryPool::allowance`], which is checked for every command.
    allowance: AtomicUsize,
}

impl ClientMemory {
    pub(crate) fn new(capacity: usize, output_max: usize) -> Arc<Self> {
        let pool = MemoryPool::new(capacity, output_max);
        Arc::new(Self { allowance: pool.allowance().into(), pool: Mutex::new(pool) })
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, MemoryPool<Waiter>> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn allowance(&self) -> usize {
        self.allowance.load(Relaxed)
    }

    /// Changes the pool, and wakes the connections that may then proceed.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut MemoryPool<Waiter>) -> T) -> T {
        let mut pool = self.pool();
        let result = change(&mut pool);
        self.allowance.store(pool.allowance(), Relaxed);
        for (Waiter(waiter), need) in pool.admissible() {
            let bit = 1 << need.queue();
            if waiter.asleep.fetch_and(!bit, Relaxed) & bit != 0 {
                waiter.woken.notify_one();
            }
        }
        result
    }
}

/// A connection's charges and queue positions, released on drop. The connection's task and its
/// outbox use different purposes.
pub(crate) struct Account {
    pub(crate) memory: Arc<ClientMemory>,
    /// The bytes charged, by purpose.
    charged: [AtomicUsize; PURPOSES],
    /// A bit for each [queue](Need::queue) that has the connection.
    queued: AtomicU8,
    waiter: Waiter,
}

impl Account {
    pub(crate) fn new(memory: Arc<ClientMemory>) -> Self {
        Self { memory, charged: Default::default(), queued: 0.into(), waiter: Waiter::default() }
    }

    #[inline]
    pub(crate) fn charged(&self, purpose: Purpose) -> usize {
        self.charged[purpose.index()].load(Relaxed)
    }

    /// Sets a charge, without admission.
    #[inline]
    pub(crate) fn set(&self, purpose: Purpose, bytes: usize) {
        if self.charged(purpose) != bytes {
            self.memory.update(|pool| self.charge(pool, purpose, bytes));
        }
    }

    fn charge(&self, pool: &mut MemoryPool<Waiter>, purpose: Purpose, bytes: usize) {
        pool.charge(purpose, self.charged[purpose.index()].swap(bytes, Relaxed), bytes);
    }

    /// Sets a charge if `need` is admitted now. Returns whether it is.
    pub(crate) fn try_acquire(&self, need: Need, purpose: Purpose, bytes: usize) -> bool {
        self.memory.update(|pool| {
            let is_admitted = pool.admits(&self.waiter, need);
            is_admitted.then(|| self.charge(pool, purpose, bytes)).is_some()
        })
    }

    /// Requests admission, and on success sets a charge in the same step. Otherwise the connection
    /// awaits [`Account::woken`] and asks again, or withdraws.
    pub(crate) fn acquire(&self, need: Need, charge: Option<(Purpose, usize)>) -> bool {
        let bit = 1 << need.queue();
        self.memory.update(|pool| {
            let is_admitted = pool.request(&self.waiter, need);
            if !is_admitted {
                self.waiter.0.asleep.fetch_or(bit, Relaxed);
            } else if let Some((purpose, bytes)) = charge {
                self.charge(pool, purpose, bytes);
            }
            match is_admitted && need != Need::Turn {
                true => self.queued.fetch_and(!bit, Relaxed),
                false => self.queued.fetch_or(bit, Relaxed),
            };
            is_admitted
        })
    }

    /// Leaves the queue of `need`, or ends a turn.
    #[inline]
    pub(crate) fn withdraw(&self, need: Need) {
        self.leave(need.queue());
    }

    #[inline]
    fn leave(&self, queue: usize) {
        if self.queued.load(Relaxed) & 1 << queue != 0 {
            self.queued.fetch_and(!(1 << queue), Relaxed);
            self.memory.update(|pool| pool.withdraw(&self.waiter, queue));
        }
    }

    /// Returns whether the connection waits or has a turn.
    #[inline]
    pub(crate) fn is_queued(&self) -> bool {
        self.queued.load(Relaxed) != 0
    }

    /// Waits until a refused request may succeed. Cancel safe.
    pub(crate) async fn woken(&self) {
        self.waiter.0.woken.notified().await;
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        (0..QUEUES).for_each(|queue| self.leave(queue));
        let input = SizeClass::ALL.map(Purpose::Input);
        for purpose in input.into_iter().chain([Purpose::Answers, Purpose::Output]) {
            self.set(purpose, 0);
        }
    }
}
