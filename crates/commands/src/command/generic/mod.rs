//! Commands on keys of any type, and on the whole keyspace.

pub(crate) mod deadline;
pub mod dump;
pub mod expiry;
pub mod keys;
pub mod keyspace;
pub mod sort;
