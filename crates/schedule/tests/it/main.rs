//! Tests of each scheduler rule, and of the properties that hold for any order of events.

mod faulty;
mod harness;
mod rules;
mod scale;
mod shuffle;
