//! `kontiki import --follow` with its cutover and comparison, against real Redis and Valkey servers.

mod compare;
mod cutover;
mod dataset;
mod faults;
mod fixture;
mod guide;
mod impact;
mod preflight;
mod program;
mod proxy;
mod shard;
mod sources;
mod way_back;
