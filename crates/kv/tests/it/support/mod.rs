//! Test harnesses, reference models and request generators.

pub mod group;
pub mod model;
pub mod pair;
pub mod random_log;
pub mod redis;
pub mod requests;
