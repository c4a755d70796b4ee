//! Blocked clients: their registration at the gateway, and the wait queues at the leader.

mod registration;
mod wait_queue;
mod wakeup;

pub(crate) use registration::BlockedClients;
pub(crate) use wait_queue::{QueryOutcome, WaitQueue, Waiter, WakeTarget, Wakeup};
pub(crate) use wakeup::WaitQueues;
