//! Server pushes: pub/sub and client-side caching.

pub(crate) mod deferred;
pub(crate) mod quota;
pub(crate) mod subscriber;
pub(crate) mod tracking;
