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
    /// The owner of the first slot, so that all writes to hot keys share batches.
    FirstGroup,
}
