//! Bounded model checking of the migration protocol.
//!
//! The model uses this crate's production state machines: a [`Controller`](crate::Controller) and
//! two groups with their [`OwnedSlots`](crate::OwnedSlots) and drivers. Each group has a minimal
//! store with one key, one slot and completion records ([`store`]). A client increments the key,
//! retrying at either group until it gets a reply.
//!
//! Messages and proposals are delayed, reordered and duplicated. Loss is modelled as indefinite
//! delay, since a driver repeats its step. Leaders change and lose their volatile state, and
//! deposed leaders may keep running. Attempts are aborted and migrations cancelled at any point.
//! The slot migrates there and back.
//!
//! These properties are checked in every state:
//! - At most one group serves the slot, and it is the owner recorded by the controller.
//! - The counter includes all acknowledged increments, and only requested ones.
//! - Every reply has the correct value, and the slot checksums always match.
//! - A final state is reachable.
//!
//! States are identified by 64-bit hashes. With a million states, the collision probability is
//! about one in thirty million.

mod explore;
mod store;
mod tests;
mod world;
