//! Threading and timing primitives, independent of the store.

pub(crate) mod backoff;
pub(crate) mod clock;
pub(crate) mod mailbox;
pub(crate) mod monitor;
pub(crate) mod perturbation;
pub(crate) mod priority;
pub(crate) mod semaphore;
pub(crate) mod spawn;
mod sync;
