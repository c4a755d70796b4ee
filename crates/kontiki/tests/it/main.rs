//! Integration tests that run the `kontiki` binary as real processes.

mod acceptance;
mod access;
mod fuzz;
mod mr;
mod native;
mod operations;
mod redis;
mod support;
