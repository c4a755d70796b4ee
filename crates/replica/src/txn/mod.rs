//! The leader's soft state for transactions (docs/internals/transactions.md). None of it outlives
//! the term: gateways resend their writes to the next leader, and the log holds all that safety
//! needs.

pub(crate) mod contention;
pub(crate) mod locks;
pub(crate) mod messages;
pub(crate) mod queue;
