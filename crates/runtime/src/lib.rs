//! The optimised part of the `kontiki` binary: the global allocator, and the server's tasks.
//!
//! The binary is not optimised, to shorten the first build. But an allocator is compiled with the
//! crate that declares it, and a generic or `async` function with the crate that calls it.

mod allocator;
mod prefetching;

pub use allocator::{release_memory_eagerly, release_memory_in_background};

use std::pin::Pin;

use kontiki_node::{Addresses, Management, Settings, StartError};

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Returns the future of [`kontiki_node::run_managed`], compiled in this crate.
#[inline(never)]
pub fn run_node<'a>(
    settings: Settings,
    management: Management,
    listening: &'a dyn Fn(&Addresses),
    stop: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), StartError>> {
    Box::pin(kontiki_node::run_managed(settings, management, listening, stop))
}
