//! The MIT 6.5840 and 6.824 course suites, as named scenarios in virtual time. Thresholds are at
//! least as strict as the originals. `docs/internals/testing.md` maps the course's terms to
//! Kontiki's.
//!
//! The scenarios were reimplemented from descriptions. Indexes count client commands, not log
//! entries. Sizes are those of the encoded live state: the retained log and the snapshot. To add a
//! scenario, write a function that takes a seed and asserts with `demand!`, and list it in its
//! suite.

macro_rules! demand {
    ($condition:expr, $($seen:tt)+) => {
        if !$condition {
            return $crate::labs::fails(format!($($seen)+));
        }
    };
}

macro_rules! demand_eq {
    ($found:expr, $right:expr, $what:literal) => {
        match (&$found, &$right) {
            (found, right) if found != right => {
                return $crate::labs::fails(format!("{} is {found:?}, expected {right:?}", $what));
            }
            _ => {}
        }
    };
}

mod course_names;
mod diskv;
mod kvraft;
mod kvsrv;
mod lock;
mod paper;
mod raft;
#[cfg(test)]
mod readme;
mod rsm;
mod shards;
mod store;

use crate::invariants::Violation;
pub use course_names::for_course_test;
pub use paper::FIGURES;

/// A named scenario.
#[derive(Clone, Copy, Debug)]
pub struct Lab {
    /// The name, of the form `lab-<suite>-<case>`.
    pub name: &'static str,
    /// A one-line description of the scenario and its assertions.
    pub about: &'static str,
    /// Runs the scenario with a seed.
    pub run: fn(seed: u64) -> Result<(), Violation>,
}

/// All scenarios, ordered by suite.
pub const LABS: &[Lab] = &all();

const SUITES: &[&[Lab]] = &[
    raft::SUITE,
    kvsrv::SUITE,
    kvraft::SUITE,
    kvsrv::VERSIONED,
    rsm::SUITE,
    lock::SUITE,
    diskv::SUITE,
    shards::CONTROLLER_SUITE,
    shards::STORE_SUITE,
];

const fn count() -> usize {
    let (mut suite, mut count) = (0, 0);
    while suite < SUITES.len() {
        count += SUITES[suite].len();
        suite += 1;
    }
    count
}

const fn all() -> [Lab; count()] {
    let mut all = [SUITES[0][0]; count()];
    let (mut suite, mut to) = (0, 0);
    while suite < SUITES.len() {
        let mut index = 0;
        while index < SUITES[suite].len() {
            all[to] = SUITES[suite][index];
            to += 1;
            index += 1;
        }
        suite += 1;
    }
    all
}

/// Looks up a scenario by name.
pub fn find(name: &str) -> Option<&'static Lab> {
    LABS.iter().find(|lab| lab.name == name)
}

/// Returns a violation for a failed scenario assertion.
fn fails<T>(message: String) -> Result<T, Violation> {
    Err(Violation::new("The scenario's assertion", message))
}

const fn lab(
    name: &'static str,
    about: &'static str,
    run: fn(seed: u64) -> Result<(), Violation>,
) -> Lab {
    Lab { name, about, run }
}
