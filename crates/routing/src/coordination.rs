//! The gateway's policy for writes that span groups (docs/internals/transactions.md).

/// The place at which a gateway's cross-group writes are coordinated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Coordination {
    /// The lowest group of each write, so that writes to the same keys share batches.
    #[default]
    LowestGroup,
    /// A group that the gateway leads, which spreads the work over the nodes.
    Gateway,
    /// Like `LowestGroup`, except that short runs are split by group and need no coordinator.
    SplitRuns,
}

impl Coordination {
    /// The most pieces into which `SplitRuns` splits a run. Each takes a consensus round.
    pub const PIECES_MAX: usize = 64;
}
