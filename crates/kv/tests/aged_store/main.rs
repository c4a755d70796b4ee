//! Costs on the real engine, counted in rows and allocations. The counting allocator needs a test
//! binary of its own.

mod calls;
mod fixture;
mod growth;
mod memory;
mod replica;
