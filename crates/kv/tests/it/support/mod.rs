//! Test harnesses, reference models and request generators.

pub mod comparison;
pub mod group;
pub mod model;
pub mod pair;
pub mod random_log;
pub mod random_steps;
pub mod redis;
pub mod requests;
pub mod two_groups;
