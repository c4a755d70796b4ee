//! Random sequences of requests and transactions for a [`Comparison`], and their shrinking.

use std::time::{Duration, Instant};

use super::comparison::{Comparison, Difference, Request, Subject};
use super::requests::{Family, Random, request};

/// A single request or a transaction.
#[derive(Clone, Debug)]
pub enum Step {
    Single(Request),
    Transaction(Vec<Request>),
    Select(u8),
}

/// The databases under test.
const DATABASES: [u8; 3] = [0, 1, 15];

pub fn step(family: &Family, random: &mut Random) -> Step {
    match random.below(100) {
        0 => Step::Select(random.pick(&DATABASES)),
        1..=5 => Step::Transaction((0..random.below(5)).map(|_| request(family, random)).collect()),
        _ => Step::Single(request(family, random)),
    }
}

/// Runs the steps. On a mismatch, shrinks them and panics. `fresh` returns an empty comparison.
pub fn check_steps<S: Subject>(mut steps: Vec<Step>, fresh: impl Fn() -> Comparison<S>) {
    let Some(mut difference) = run(fresh(), &mut steps) else { return };
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut chunk_len = steps.len().div_ceil(2);
    while Instant::now() < deadline {
        let mut index = 0;
        while index < steps.len() && Instant::now() < deadline {
            let mut shrunk = steps.clone();
            shrunk.drain(index..(index + chunk_len).min(steps.len()));
            match run(fresh(), &mut shrunk) {
                Some(found) => (steps, difference) = (shrunk, found),
                None => index += chunk_len,
            }
        }
        if chunk_len == 1 {
            break;
        }
        chunk_len = chunk_len.div_ceil(2);
    }
    let steps: Vec<String> = steps.iter().map(|step| format!("{step:?}\n")).collect();
    panic!("{}{}", steps.concat(), difference.0);
}

/// Runs the steps on an empty store. Returns the first mismatch, and truncates the steps after it.
fn run<S: Subject>(mut pair: Comparison<S>, steps: &mut Vec<Step>) -> Option<Difference> {
    for (index, step) in steps.iter().enumerate() {
        let result = match step {
            Step::Single(request) => pair.compare(request),
            Step::Transaction(requests) => pair.transaction(requests),
            Step::Select(database) => {
                pair.select(*database);
                Ok(())
            }
        };
        if let Err(difference) = result {
            steps.truncate(index + 1);
            return Some(difference);
        }
    }
    pair.compare_states(&DATABASES).err()
}
