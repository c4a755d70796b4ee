//! The search's input: the operations of one key partition, and indexes over them for pruning.

use std::collections::HashMap;

use bytes::Bytes;
use kontiki_resp::Reply;

use super::Clocks;
use super::cache::Fold;
use super::compile::{Command, Keys, ObservedReply, Shape};
use super::model::{Answer, Cell, Expiry, ExpiryBounds, SetCondition, Step};
use super::value::Value;
use crate::history::{History, Operation, Outcome, Request};

/// A set of operations that must be linearized together.
#[derive(Debug)]
pub(super) struct Problem {
    /// The keys, indexed by key number.
    pub(super) keys: Vec<Bytes>,
    /// The completed operations, in invocation order. All of them must be linearized.
    pub(super) required: Vec<Op>,
    /// The writes with an unknown outcome, in invocation order. Each may be linearized or omitted.
    pub(super) optional: Vec<Op>,
    /// For each append-only key, the longest value that was read. All earlier values are its
    /// prefixes.
    pub(super) longest_reads: Vec<Option<Bytes>>,
    /// For each append-only key, the length that each required operation observed, in ascending
    /// order.
    pub(super) observed_lengths: Vec<Vec<(u64, usize)>>,
    /// For each key, the response times of the required operations that overwrite or delete it, in
    /// ascending order.
    pub(super) overwrite_times: Vec<Vec<(u64, usize)>>,
    /// For each numbered value, the invocation times of the required operations that read it, in
    /// descending order.
    pub(super) read_times: Vec<Vec<(u64, usize)>>,
    /// The numbers of the values of traceable keys, which get their values only from `SET`, or
    /// never repeat a value.
    values: HashMap<(usize, Value), usize, Fold>,
    /// Whether any expiry has an upper bound.
    pub(super) has_latest: bool,
}

#[derive(Debug)]
pub(super) struct Op {
    /// The operation's history index.
    pub(super) index: usize,
    pub(super) call: u64,
    /// The response time, or `u64::MAX` if the outcome is unknown.
    pub(super) returned: u64,
    /// The accessed keys, without duplicates.
    pub(super) keys: Vec<usize>,
    pub(super) is_read_only: bool,
    /// For an optional operation, an earlier equivalent one, which can be linearized in its place.
    pub(super) earlier_equivalent: Option<usize>,
    /// The numbered values that the operation read.
    pub(super) reads: Vec<usize>,
    /// The numbered values that the operation sets.
    pub(super) sets: Vec<usize>,
    /// The operation's (key, position) pairs in `Problem::observed_lengths`.
    pub(super) length_positions: Vec<(usize, usize)>,
    /// The operation's (key, position) pairs in `Problem::overwrite_times`.
    pub(super) overwrite_positions: Vec<(usize, usize)>,
    /// Whether the operation affects only later reads of the values that it sets.
    pub(super) is_blind_write: bool,
    commands: Vec<Vec<(usize, Step)>>,
    shapes: Vec<Shape>,
    answers: Option<Vec<ObservedReply>>,
}

/// A compiled operation that may have taken effect.
pub(super) struct Compiled<'a> {
    /// The operation's history index.
    pub(super) index: usize,
    pub(super) operation: &'a Operation,
    pub(super) commands: Vec<Command>,
    /// The reply to each command, or `None` if the outcome is unknown.
    pub(super) answers: Option<Vec<ObservedReply>>,
}

impl Problem {
    /// Builds the problem from the operations invoked by time `called_until`. Replies after time
    /// `answered_until` are treated as unknown.
    pub(super) fn new(
        operations: &[Compiled<'_>],
        called_until: u64,
        answered_until: u64,
        clocks: &Clocks,
    ) -> Self {
        let mut keys = Keys::default();
        let (mut required, mut optional) = (Vec::new(), Vec::new());
        for compiled in
            operations.iter().filter(|compiled_op| compiled_op.operation.call <= called_until)
        {
            let op = Op::new(compiled, answered_until, &mut keys);
            if op.answers.is_some() {
                required.push(op);
            } else if !op.is_read_only {
                optional.push(op);
            }
        }
        required.sort_unstable_by_key(|op| (op.call, op.index));
        optional.sort_unstable_by_key(|op| (op.call, op.index));
        for index in 1..optional.len() {
            let twin =
                (0..index).rev().find(|&earlier| optional[earlier].is_equivalent(&optional[index]));
            optional[index].earlier_equivalent = twin;
        }
        let has_latest = clocks.behind.is_some()
            && required.iter().chain(&optional).any(|op| op.steps().any(|step| step.1.sets_ttl()));
        let grows_to = vec![None; keys.names.len()];
        let found_at = vec![Vec::new(); keys.names.len()];
        let ends_at = found_at.clone();
        Self {
            keys: keys.names,
            required,
            optional,
            longest_reads: grows_to,
            observed_lengths: found_at,
            overwrite_times: ends_at,
            read_times: Vec::new(),
            values: HashMap::default(),
            has_latest,
        }
    }

    /// Precomputes the lookahead indexes that the search prunes with.
    pub(super) fn build_indexes(&mut self, history: &History) {
        for key in 0..self.keys.len() {
            if self.all_steps(key, Step::only_appends) {
                let read = self.required.iter().flat_map(|op| op.values_read(key, history));
                self.longest_reads[key] = read.max_by_key(|value| value.len());
                let lengths = self.required.iter().enumerate();
                let lengths =
                    lengths.filter_map(|(index, op)| Some((op.observed_length(key)?, index)));
                self.observed_lengths[key] = lengths.collect();
                self.observed_lengths[key].sort_unstable();
            }
        }
        for (key, found_at) in self.observed_lengths.iter().enumerate() {
            for (position, &(_, index)) in found_at.iter().enumerate() {
                self.required[index].length_positions.push((key, position));
            }
        }
        // Number the values of traceable keys, and mark the blind writes.
        let traceable = |key| {
            self.all_steps(key, Step::only_sets)
                || self.all_steps(key, Step::only_appends)
                || self.all_steps(key, Step::only_increments)
        };
        let traceable: Vec<bool> = (0..self.keys.len()).map(traceable).collect();
        let is_blind: Vec<bool> =
            (0..self.keys.len()).map(|key| self.all_steps(key, Step::sets_blindly)).collect();
        for op in self.required.iter_mut().chain(&mut self.optional) {
            op.number_values(&traceable, &mut self.values);
            let mut steps = op.steps();
            let is_silent = |step: &Step| {
                step.sets_without_ttl()
                    && (op.answers.is_none() || !matches!(step, Step::Set { get: true, .. }))
            };
            let only_sets = steps.all(|(key, step)| is_blind[*key] && is_silent(step));
            drop(steps);
            op.is_blind_write = only_sets;
        }
        self.index_overwrites();
    }

    /// Builds `ends_at` and `read_times`.
    fn index_overwrites(&mut self) {
        self.read_times = vec![Vec::new(); self.values.len()];
        for (index, op) in self.required.iter().enumerate() {
            op.reads.iter().for_each(|&value| self.read_times[value].push((op.call, index)));
            for &key in &op.keys {
                if op.steps().any(|(step_key, step)| *step_key == key && step.overwrites()) {
                    self.overwrite_times[key].push((op.returned, index));
                }
            }
        }
        self.read_times.iter_mut().for_each(|list| list.sort_unstable_by(|a, b| b.cmp(a)));
        for (key, list) in self.overwrite_times.iter_mut().enumerate() {
            list.sort_unstable();
            for (position, &(_, index)) in list.iter().enumerate() {
                self.required[index].overwrite_positions.push((key, position));
            }
        }
    }

    fn all_steps(&self, key: usize, predicate: impl Fn(&Step) -> bool) -> bool {
        let ops = self.required.iter().chain(&self.optional);
        ops.flat_map(Op::steps).filter(|step| step.0 == key).all(|step| predicate(&step.1))
    }

    /// Returns the count of numbered values.
    pub(super) fn values(&self) -> usize {
        self.values.len()
    }

    /// Returns the number assigned to a key's value, if any.
    pub(super) fn value(&self, key: usize, value: Value) -> Option<usize> {
        self.values.get(&(key, value)).copied()
    }
}

impl Step {
    /// Returns whether the step is allowed on an append-only key.
    fn only_appends(&self) -> bool {
        self.only_reads_plainly() || matches!(self, Self::Append(_))
    }

    fn only_reads_plainly(&self) -> bool {
        matches!(self, Self::Get | Self::Length | Self::Exists | Self::Ttl)
    }

    /// Returns whether the step is allowed on an increment-only counter.
    fn only_increments(&self) -> bool {
        self.only_reads_plainly() || matches!(self, Self::Add(1..))
    }

    /// Returns whether the step is allowed on a key that gets its values only from `SET`.
    fn only_sets(&self) -> bool {
        !matches!(self, Self::Add(_) | Self::Append(_))
    }

    /// Returns whether the step is a plain read or a blind write, whose effect is independent of
    /// the current value.
    fn sets_blindly(&self) -> bool {
        match self {
            Self::Get => true,
            Self::Set { when: SetCondition::Always, counts: false, expiry, .. } => {
                *expiry != Expiry::Keep
            }
            _ => false,
        }
    }

    /// Returns whether the step always removes the key's current value, unless it sets the same
    /// value again.
    fn overwrites(&self) -> bool {
        matches!(
            self,
            Self::Set { when: SetCondition::Always, .. } | Self::Delete | Self::GetDelete
        )
    }

    /// Returns whether the step sets a value without a TTL.
    fn sets_without_ttl(&self) -> bool {
        matches!(self, Self::Set { expiry: Expiry::Clear, .. })
    }
}

impl Op {
    fn new(compiled: &Compiled<'_>, answered_until: u64, keys: &mut Keys) -> Self {
        let Compiled { index, operation, commands, answers } = compiled;
        let answers = answers.clone().filter(|_| operation.returned() <= Some(answered_until));
        let shapes = commands.iter().map(|command| command.shape).collect();
        let commands: Vec<Vec<(usize, Step)>> = commands
            .iter()
            .map(|command| {
                let steps = command.steps.iter();
                steps.map(|(key, step)| (keys.number(key), step.clone())).collect()
            })
            .collect();
        let mut touched: Vec<usize> = commands.iter().flatten().map(|step| step.0).collect();
        touched.sort_unstable();
        touched.dedup();
        let only_reads = commands.iter().flatten().all(|(_, step)| step.is_read_only());
        let returned = match answers {
            Some(_) => operation.returned().unwrap_or(u64::MAX),
            None => u64::MAX,
        };
        Self {
            index: *index,
            call: operation.call,
            returned,
            keys: touched,
            is_read_only: only_reads,
            earlier_equivalent: None,
            reads: Vec::new(),
            sets: Vec::new(),
            length_positions: Vec::new(),
            overwrite_positions: Vec::new(),
            is_blind_write: false,
            commands,
            shapes,
            answers,
        }
    }

    /// Numbers the values that the operation sets and reads, for the `traceable` keys.
    fn number_values(
        &mut self,
        traceable: &[bool],
        values: &mut HashMap<(usize, Value), usize, Fold>,
    ) {
        let mut number = |key: usize, value: Value| {
            let next = values.len();
            *values.entry((key, value)).or_insert(next)
        };
        for (index, steps) in self.commands.iter().enumerate() {
            for (position, (key, step)) in steps.iter().enumerate().filter(|(_, s)| traceable[s.0])
            {
                if let Step::Set { value, .. } = step {
                    self.sets.push(number(*key, *value));
                }
                if let Some(ObservedReply::Each(items)) =
                    self.answers.as_ref().map(|all| &all[index])
                    && let Answer::Value(value) = items[position]
                {
                    self.reads.push(number(*key, value));
                }
            }
        }
    }

    /// Returns the length of `key` before the operation, if its reply reveals it.
    fn observed_length(&self, key: usize) -> Option<u64> {
        let steps = self.commands.iter().enumerate().flat_map(|(command, steps)| {
            steps.iter().enumerate().map(move |(position, step)| (command, position, step))
        });
        let (command, position, (_, step)) =
            steps.into_iter().find(|(_, _, step)| step.0 == key)?;
        let ObservedReply::Each(items) = &self.answers.as_ref()?[command] else { return None };
        match (step, items[position]) {
            (Step::Append(bytes), Answer::Integer(after)) => {
                u64::try_from(after).ok()?.checked_sub(bytes.len() as u64)
            }
            (Step::Length, Answer::Integer(length)) => u64::try_from(length).ok(),
            (Step::Get, Answer::Value(value)) => Some(value.length()),
            (Step::Get, Answer::Nil) => Some(0),
            _ => None,
        }
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &(usize, Step)> {
        self.commands.iter().flatten()
    }

    /// Returns whether two operations always have the same effect. Operations that set a TTL never
    /// do, since their expiry bounds depend on their invocation times.
    fn is_equivalent(&self, other: &Self) -> bool {
        self.commands == other.commands && !self.steps().any(|(_, step)| step.sets_ttl())
    }

    /// Returns the values that the operation read from `key`.
    fn values_read(&self, key: usize, history: &History) -> Vec<Bytes> {
        let operation = &history.operations[self.index];
        let Outcome::Known { reply, .. } = &operation.outcome else { return Vec::new() };
        let replies = match (&operation.request, reply) {
            (Request::Transaction(_), Reply::Array(replies)) => &replies[..],
            (_, reply) => std::slice::from_ref(reply),
        };
        let mut values = Vec::new();
        for ((steps, shape), reply) in self.commands.iter().zip(&self.shapes).zip(replies) {
            let each = match (shape, reply) {
                (Shape::Each, Reply::Array(items)) => &items[..],
                (_, reply) => std::slice::from_ref(reply),
            };
            for ((step_key, step), item) in steps.iter().zip(each) {
                if let (true, Step::Get, Reply::Bulk(bytes)) = (*step_key == key, step, item) {
                    values.push(bytes.clone());
                }
            }
        }
        values
    }

    /// Runs the operation on `cells`. Returns `None` if its answers would differ from the recorded
    /// ones.
    pub(super) fn run(
        &self,
        cells: &mut [Cell],
        clocks: &Clocks,
        grows_to: &[Option<Bytes>],
    ) -> Option<()> {
        let answers = self.answers.as_deref();
        for (index, (steps, shape)) in self.commands.iter().zip(&self.shapes).enumerate() {
            let expected = answers.map(|answers| &answers[index]);
            let mut sum = 0;
            for (position, (key, step)) in steps.iter().enumerate() {
                // Prune an append that does not lead to the longest value that was read.
                if let (Step::Append(bytes), Some(longest)) = (step, &grows_to[*key]) {
                    let before = cells[*key].map_or(0, |live| live.value.length()) as usize;
                    if longest
                        .get(before..)
                        .is_some_and(|rest| !rest.is_empty() && !rest.starts_with(bytes))
                    {
                        return None;
                    }
                }
                let (after, answer) = step.run(cells[*key], |time| self.expires(time, clocks));
                cells[*key] = after;
                match expected {
                    Some(ObservedReply::Each(items)) if items[position] != answer => return None,
                    Some(ObservedReply::Impossible) => return None,
                    _ => {}
                }
                if let (Shape::Sum, Answer::Integer(number)) = (shape, answer) {
                    sum += number;
                }
            }
            match expected {
                Some(&ObservedReply::Sum(expected)) if expected != sum => return None,
                _ => {}
            }
        }
        Some(())
    }

    fn expires(&self, time: std::time::Duration, clocks: &Clocks) -> ExpiryBounds {
        let time = nanos(time);
        let earliest = self.call.saturating_add(time).saturating_sub(nanos(clocks.ahead));
        let latest = match clocks.behind {
            Some(behind) => self.returned.saturating_add(time).saturating_add(nanos(behind)),
            None => u64::MAX,
        };
        ExpiryBounds { earliest, latest: latest.max(earliest) }
    }

    /// Returns the full value of `key` after the operation, given its full value `before`.
    pub(super) fn text_after(
        &self,
        key: usize,
        before: Option<Vec<u8>>,
        mut cell: Cell,
        clocks: &Clocks,
    ) -> Option<Vec<u8>> {
        let mut text = before;
        for (_, step) in self.steps().filter(|(step_key, _)| *step_key == key) {
            let (after, _) = step.run(cell, |time| self.expires(time, clocks));
            let (Some(live), before) = (after, cell) else {
                (cell, text) = (None, None);
                continue;
            };
            cell = after;
            if before.is_some_and(|before| before.value == live.value) {
                continue;
            }
            text = match step {
                Step::Append(bytes) => {
                    let mut appended = text.unwrap_or_default();
                    appended.extend_from_slice(bytes);
                    Some(appended)
                }
                Step::Set { bytes, .. } => Some(bytes.to_vec()),
                _ => live.value.small().map(<[u8]>::to_vec),
            };
        }
        text
    }
}

fn nanos(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
