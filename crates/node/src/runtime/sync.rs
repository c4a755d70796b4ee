//! The primitives under our own synchronisation. `tests/interleavings.rs` replaces them with loom's.

pub(crate) use std::sync::{Condvar, Mutex, MutexGuard};
