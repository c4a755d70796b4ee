//! A model checker for two-phase commit, which explores every interleaving of a small system.
//!
//! The system has two keys in separate slots, three groups, and two requests that add 1 to both keys.
//! Each request's home is a different key. One computes the participant's new value from a read, and
//! the other's effect needs none. At any point, a coordinator may crash, a message may be delivered
//! again, a slot may migrate, a participant may query the decision, or a single-group write may add
//! 10 to a key. There are no timers, and no locks at the leaders: they only provide progress.
//!
//! Whenever both keys can be read, each must reflect exactly the committed requests. Removing any
//! one protocol rule must violate this.

use std::collections::{HashSet, VecDeque};

use kontiki_testkit::form::scaled;

const GROUPS: u8 = 3;
const LOCAL_INCREMENT: u8 = 10;

/// The request of each attempt. The first request has a second attempt, as after a failover.
const REQUESTS: [usize; 3] = [0, 1, 0];

/// A protocol rule, which a test can disable to check that the model fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    PrepareValidates,
    PrepareChecksOwner,
    PrepareIsDeduplicated,
    CommitValidates,
    CommitChecksLocks,
    RequestIsDeduplicated,
    PlainWritesWait,
    ReadsWait,
    AbortFencesCommit,
    CoordinatorIsQueried,
    ForgetAwaitsResolve,
    LocksPinSlots,
    CommitRecordsPinSlots,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    New,
    /// The prepare has been sent.
    Executed,
    /// The commit is on its way into the log, even if the leader crashes.
    Proposed,
    Ended,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Attempt {
    phase: Phase,
    /// The groups that owned the home key and the other key at the execution.
    coordinator: u8,
    participant: u8,
    /// The values read, which also serve as versions.
    read: [u8; 2],
    /// The completion record of the prepare: its vote.
    vote: Option<bool>,
    is_prepared: bool,
    has_commit_record: bool,
    has_abort_record: bool,
    /// The decisions in the network, to abort and to commit.
    decisions: [bool; 2],
    /// Whether the participant has acknowledged a decision to commit.
    is_acknowledged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelState {
    owners: [u8; 2],
    values: [u8; 2],
    attempts: [Attempt; REQUESTS.len()],
    /// The completion records of the requests.
    is_committed: [bool; 2],
    has_written_locally: bool,
    has_migrated: bool,
}

struct Model {
    disabled: Option<Rule>,
    /// The number of attempts in [`REQUESTS`] that take part.
    attempts: usize,
}

/// Returns the home key and the participant's key of an attempt.
fn keys(attempt: usize) -> (usize, usize) {
    (REQUESTS[attempt], 1 - REQUESTS[attempt])
}

/// Returns whether an attempt reads the participant's key.
fn reads(attempt: usize) -> bool {
    REQUESTS[attempt] == 1
}

impl ModelState {
    fn is_locked(&self, key: usize) -> bool {
        let holds = |(number, attempt): (usize, &Attempt)| {
            attempt.is_prepared && keys(number).1 == key && attempt.participant == self.owners[key]
        };
        self.attempts.iter().enumerate().any(holds)
    }
}

impl Model {
    fn has(&self, rule: Rule) -> bool {
        self.disabled != Some(rule)
    }

    /// Returns the number of states, or the first that violates the invariant.
    fn explore(&self) -> Result<usize, ModelState> {
        let first = ModelState {
            owners: [0, 1],
            values: [0, 0],
            attempts: Default::default(),
            is_committed: [false; 2],
            has_written_locally: false,
            has_migrated: false,
        };
        // Breadth-first, because violations take few steps.
        let (mut seen, mut queue) = (HashSet::from([first]), VecDeque::from([first]));
        while let Some(state) = queue.pop_front() {
            if !self.is_consistent(&state) {
                return Err(state);
            }
            self.successors(state, &mut |next| queue.extend(seen.insert(next).then_some(next)));
        }
        Ok(seen.len())
    }

    fn is_consistent(&self, state: &ModelState) -> bool {
        let committed =
            state.is_committed.iter().filter(|is_committed| **is_committed).count() as u8;
        let local = if state.has_written_locally { LOCAL_INCREMENT } else { 0 };
        let is_readable = |key| !state.is_locked(key) || !self.has(Rule::ReadsWait);
        let expected = [committed + local, committed];
        (0..2).all(|key| !is_readable(key) || state.values[key] == expected[key])
    }

    fn successors(&self, state: ModelState, visit: &mut dyn FnMut(ModelState)) {
        let mut step = |change: &dyn Fn(&mut ModelState)| {
            let mut next = state;
            change(&mut next);
            if next != state {
                visit(next);
            }
        };
        step(&|next| self.write_locally(next));
        for (key, group) in (0..2).flat_map(|key| (0..GROUPS).map(move |group| (key, group))) {
            step(&|next| self.migrate(next, key, group));
        }
        for number in 0..self.attempts {
            step(&|next| self.coordinate(next, number));
            step(&|next| self.prepare(next, number));
            step(&|next| self.query(next, number));
            step(&|next| self.forget(next, number));
            step(&|next| resolve(next, number, false));
            step(&|next| resolve(next, number, true));
            // The coordinator times out and aborts, or crashes.
            for sends_abort in [true, false] {
                step(&|next| {
                    let attempt = &mut next.attempts[number];
                    if attempt.phase == Phase::Executed {
                        attempt.phase = Phase::Ended;
                        attempt.decisions[0] |= sends_abort;
                    }
                });
            }
        }
    }

    fn write_locally(&self, state: &mut ModelState) {
        if !state.has_written_locally && (!state.is_locked(0) || !self.has(Rule::PlainWritesWait)) {
            state.has_written_locally = true;
            state.values[0] += LOCAL_INCREMENT;
        }
    }

    fn migrate(&self, state: &mut ModelState, key: usize, to: u8) {
        let mut attempts = state.attempts.iter().enumerate();
        let is_home = attempts.any(|(number, it)| it.has_commit_record && keys(number).0 == key);
        let is_pinned = state.is_locked(key) && self.has(Rule::LocksPinSlots)
            || is_home && self.has(Rule::CommitRecordsPinSlots);
        if !state.has_migrated && !is_pinned && state.owners[key] != to {
            (state.has_migrated, state.owners[key]) = (true, to);
        }
    }

    /// Takes the coordinator's next step.
    fn coordinate(&self, state: &mut ModelState, number: usize) {
        let ((home, other), attempt) = (keys(number), state.attempts[number]);
        state.attempts[number] = match attempt.phase {
            Phase::New => Attempt {
                phase: Phase::Executed,
                coordinator: state.owners[home],
                participant: state.owners[other],
                read: state.values,
                ..attempt
            },
            Phase::Executed if attempt.vote == Some(true) => {
                Attempt { phase: Phase::Proposed, ..attempt }
            }
            Phase::Proposed => self.commit(state, number),
            _ => attempt,
        };
    }

    fn commit(&self, state: &mut ModelState, number: usize) -> Attempt {
        let ((home, _), mut attempt) = (keys(number), state.attempts[number]);
        let is_valid = state.owners[home] == attempt.coordinator
            && (!attempt.has_abort_record || !self.has(Rule::AbortFencesCommit))
            && (!state.is_committed[home] || !self.has(Rule::RequestIsDeduplicated))
            && (!state.is_locked(home) || !self.has(Rule::CommitChecksLocks))
            && (state.values[home] == attempt.read[home] || !self.has(Rule::CommitValidates));
        if is_valid {
            state.values[home] = attempt.read[home] + 1;
            (state.is_committed[home], attempt.has_commit_record) = (true, true);
        }
        attempt.decisions[usize::from(is_valid)] = true;
        Attempt { phase: Phase::Ended, ..attempt }
    }

    /// Applies a copy of the prepare, which may be late.
    fn prepare(&self, state: &mut ModelState, number: usize) {
        let ((_, key), attempt) = (keys(number), state.attempts[number]);
        let is_repeated = attempt.vote.is_some() && self.has(Rule::PrepareIsDeduplicated);
        if attempt.phase == Phase::New || is_repeated {
            return;
        }
        let is_unchanged = !reads(number) || state.values[key] == attempt.read[key];
        let is_valid = !state.is_locked(key)
            && (state.owners[key] == attempt.participant || !self.has(Rule::PrepareChecksOwner))
            && (is_unchanged || !self.has(Rule::PrepareValidates));
        let attempt = &mut state.attempts[number];
        attempt.vote.get_or_insert(is_valid);
        attempt.is_prepared |= is_valid;
    }

    /// Asks the owner of the home slot for the decision.
    fn query(&self, state: &mut ModelState, number: usize) {
        let owner = state.owners[keys(number).0];
        let attempt = &mut state.attempts[number];
        if attempt.is_prepared {
            let is_committed = attempt.has_commit_record && owner == attempt.coordinator;
            let is_queried = self.has(Rule::CoordinatorIsQueried);
            attempt.has_abort_record |= is_queried && !is_committed;
            attempt.decisions[usize::from(is_queried && is_committed)] = true;
        }
    }

    fn forget(&self, state: &mut ModelState, number: usize) {
        let attempt = &mut state.attempts[number];
        attempt.has_commit_record &=
            !attempt.is_acknowledged && self.has(Rule::ForgetAwaitsResolve);
    }
}

/// Applies a copy of a decision.
fn resolve(state: &mut ModelState, number: usize, is_committed: bool) {
    let ((_, key), attempt) = (keys(number), &mut state.attempts[number]);
    if !attempt.decisions[usize::from(is_committed)] {
        return;
    }
    // A write to a slot that has migrated away is lost.
    if attempt.is_prepared && is_committed && state.owners[key] == attempt.participant {
        let old = if reads(number) { attempt.read[key] } else { state.values[key] };
        state.values[key] = old + 1;
    }
    attempt.is_prepared = false;
    attempt.is_acknowledged |= is_committed;
}

#[test]
fn every_interleaving_is_consistent() {
    let model = Model { disabled: None, attempts: scaled(REQUESTS.len(), 2) };
    let states = model.explore().unwrap_or_else(|state| panic!("{state:#?}"));
    assert!(states > scaled(50_000, 1_000), "{states}");
}

#[test]
#[ignore = "nightly"]
fn every_rule_is_needed() {
    use Rule::*;
    let rules = [
        PrepareValidates,
        PrepareChecksOwner,
        PrepareIsDeduplicated,
        CommitValidates,
        CommitChecksLocks,
        RequestIsDeduplicated,
        PlainWritesWait,
        ReadsWait,
        AbortFencesCommit,
        CoordinatorIsQueried,
        ForgetAwaitsResolve,
        LocksPinSlots,
        CommitRecordsPinSlots,
    ];
    let is_unneeded =
        |rule: &Rule| Model { disabled: Some(*rule), attempts: REQUESTS.len() }.explore().is_ok();
    assert_eq!(rules.into_iter().filter(is_unneeded).collect::<Vec<_>>(), []);
}
