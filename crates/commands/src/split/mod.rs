//! Execution at the participants: a cross-group request whose commands go to their data.
//!
//! If each command of a request has its keys in one group, or splits by key like `MSET`, the
//! coordinator need not [speculate](crate::speculation). It only divides the commands among the groups
//! ([`SplitRequest`]). Each participant prepares its commands without a read set, and then executes
//! them on an overlay ([`dry_run`]). The coordinator merges the replies and commits them
//! ([`SplitBatch`]), and the decision replays the commands.
//!
//! Invariants
//! - A dry run and the replay see the same state: the keys are locked in between, and both execute at
//!   the batch's timestamp. The coordinator's own keys are not locked, so its commit validates them.
//! - No involved group's log time has reached an expiry that a command has seen in the future.
//! - Replicas replay without a budget, so a dry run accepts only what a logged run would.

mod batch;
mod overlay;
mod request;

pub use batch::SplitBatch;
pub use overlay::dry_run;
pub use request::SplitRequest;
