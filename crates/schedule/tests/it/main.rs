//! Tests of each scheduler rule, and of the properties that hold for any order of events.

mod faulty;
mod harness;
mod nondeterminism;
mod ownership;
mod progress;
mod rules;
mod scale;
mod shuffle;
