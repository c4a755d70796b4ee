//! Compilation of a history for the search: commands become steps on numbered keys, and replies
//! become per-step answers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_resp::Reply;

use super::model::{Answer, Expiry, SetCondition, Step};
use super::value::Value;
use crate::history::{Operation, Outcome};

/// A command as per-key steps, and the way that their answers combine into its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) steps: Vec<(Bytes, Step)>,
    pub(super) shape: Shape,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// The answer of the only step.
    One,
    /// An array of the answers.
    Each,
    /// The sum of the answers.
    Sum,
    /// `OK`, regardless of the answers.
    Ok,
}

/// A command's observed reply, in the model's terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ObservedReply {
    /// One answer per step.
    Each(Vec<Answer>),
    /// The sum of the steps' answers.
    Sum(i64),
    /// `OK`.
    Ok,
    /// A reply that the command cannot return in any state.
    Impossible,
}

/// Compiles the commands of an operation.
///
/// # Errors
/// The model does not support one of the commands.
pub(super) fn commands(operation: &Operation) -> Result<Vec<Command>, String> {
    operation
        .request
        .commands()
        .iter()
        .map(|words| {
            command(words).ok_or_else(|| {
                let words: Vec<_> =
                    words.iter().map(|word| String::from_utf8_lossy(word)).collect();
                format!("the model does not support {:?}", words.join(" "))
            })
        })
        .collect()
}

fn command(words: &[Bytes]) -> Option<Command> {
    let (name, arguments) = words.split_first()?;
    let name = name.to_ascii_uppercase();
    let key = arguments.first()?.clone();
    let single = |step: Step| Some(Command { steps: vec![(key.clone(), step)], shape: Shape::One });
    let many = |step: Step, shape: Shape| {
        let steps = arguments.iter().map(|key| (key.clone(), step.clone())).collect();
        Some(Command { steps, shape })
    };
    match (&name[..], &arguments[1..]) {
        (b"GET", []) => single(Step::Get),
        (b"STRLEN", []) => single(Step::Length),
        (b"TTL" | b"PTTL", []) => single(Step::Ttl),
        (b"MGET", _) => many(Step::Get, Shape::Each),
        (b"EXISTS", _) => many(Step::Exists, Shape::Sum),
        (b"DEL" | b"UNLINK", _) => many(Step::Delete, Shape::Sum),
        (b"SET", [value, options @ ..]) => single(set(value, options)?),
        (b"SETNX", [value]) => single(plain(value, SetCondition::IfAbsent, true)),
        (b"SETEX", [time, value]) => single(expiring(value, seconds(time)?)),
        (b"PSETEX", [time, value]) => single(expiring(value, millis(time)?)),
        (b"GETSET", [value]) => single(set(value, &[Bytes::from_static(b"GET")])?),
        (b"MSET", [_, ..]) if arguments.len().is_multiple_of(2) => {
            let pairs = arguments.chunks(2);
            let steps =
                pairs.map(|pair| (pair[0].clone(), plain(&pair[1], SetCondition::Always, false)));
            Some(Command { steps: steps.collect(), shape: Shape::Ok })
        }
        (b"GETDEL", []) => single(Step::GetDelete),
        (b"INCR", []) => single(Step::Add(1)),
        (b"DECR", []) => single(Step::Add(-1)),
        (b"INCRBY", [by]) => single(Step::Add(number(by)?)),
        (b"DECRBY", [by]) => single(Step::Add(number(by)?.checked_neg()?)),
        (b"APPEND", [bytes]) => single(Step::Append(bytes.clone())),
        (b"PERSIST", []) => single(Step::Persist),
        (b"EXPIRE", [time]) => single(Step::Expire(seconds(time)?)),
        (b"PEXPIRE", [time]) => single(Step::Expire(millis(time)?)),
        (b"GETEX", []) => single(Step::GetAndExpire(Expiry::Keep)),
        (b"GETEX", [option]) if option.eq_ignore_ascii_case(b"PERSIST") => {
            single(Step::GetAndExpire(Expiry::Clear))
        }
        (b"GETEX", [unit, time]) => single(Step::GetAndExpire(after(unit, time)?)),
        _ => None,
    }
}

fn plain(value: &Bytes, when: SetCondition, counts: bool) -> Step {
    let expiry = Expiry::Clear;
    Step::Set { value: Value::new(value), bytes: value.clone(), when, get: false, counts, expiry }
}

fn expiring(value: &Bytes, time: Expiry) -> Step {
    match plain(value, SetCondition::Always, false) {
        Step::Set { value, bytes, when, get, counts, .. } => {
            Step::Set { value, bytes, when, get, counts, expiry: time }
        }
        other => other,
    }
}

fn set(bytes: &Bytes, mut options: &[Bytes]) -> Option<Step> {
    let (mut when, mut get, mut expiry) = (SetCondition::Always, false, Expiry::Clear);
    while let Some((option, rest)) = options.split_first() {
        options = rest;
        match &option.to_ascii_uppercase()[..] {
            b"NX" => when = SetCondition::IfAbsent,
            b"XX" => when = SetCondition::IfPresent,
            b"GET" => get = true,
            b"KEEPTTL" => expiry = Expiry::Keep,
            b"EX" | b"PX" => {
                let (time, rest) = options.split_first()?;
                options = rest;
                expiry = after(option, time)?;
            }
            _ => return None,
        }
    }
    let value = Value::new(bytes);
    Some(Step::Set { value, bytes: bytes.clone(), when, get, counts: false, expiry })
}

fn after(unit: &Bytes, time: &Bytes) -> Option<Expiry> {
    match &unit.to_ascii_uppercase()[..] {
        b"EX" => seconds(time),
        b"PX" => millis(time),
        _ => None,
    }
}

fn seconds(text: &Bytes) -> Option<Expiry> {
    number(text)?.checked_mul(1000).map(in_millis)
}

fn millis(text: &Bytes) -> Option<Expiry> {
    number(text).map(in_millis)
}

fn in_millis(count: i64) -> Expiry {
    Expiry::After(Duration::from_millis(u64::try_from(count).unwrap_or(0)))
}

fn number(text: &Bytes) -> Option<i64> {
    Value::new(text).number()
}

/// Returns the reply to each command, or `None` if the outcome is unknown.
///
/// # Errors
/// The operation had no effect, so it need not be linearized.
pub(super) fn observed_replies(
    operation: &Operation,
    commands: &[Command],
) -> Result<Option<Vec<ObservedReply>>, Refused> {
    match &operation.outcome {
        Outcome::Refused { .. } => Err(Refused),
        Outcome::Unknown => Ok(None),
        Outcome::Known { reply, .. } => match (&operation.request, reply) {
            (crate::history::Request::Command(_), reply) => {
                Ok(Some(commands.iter().map(|command| observe(command, reply)).collect()))
            }
            // `EXEC` aborted because a watched key changed.
            (_, Reply::Null) => Err(Refused),
            (_, Reply::Array(replies)) if replies.len() == commands.len() => Ok(Some(
                commands
                    .iter()
                    .zip(replies)
                    .map(|(compiled, reply)| observe(compiled, reply))
                    .collect(),
            )),
            (_, _) => Ok(Some(vec![ObservedReply::Impossible; commands.len()])),
        },
    }
}

/// Marker for an operation that had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Refused;

fn observe(command: &Command, reply: &Reply) -> ObservedReply {
    let is_ok = |bytes: &Bytes| bytes[..] == *b"OK";
    match (command.shape, reply) {
        (Shape::Ok, Reply::Simple(bytes) | Reply::Bulk(bytes)) if is_ok(bytes) => ObservedReply::Ok,
        (Shape::Sum, &Reply::Integer(sum)) => ObservedReply::Sum(sum),
        (Shape::One, reply) => match (&command.steps[0].1, reply) {
            (_, Reply::Null) => ObservedReply::Each(vec![Answer::Nil]),
            (_, Reply::Error(_)) => ObservedReply::Each(vec![Answer::Error]),
            (Step::Ttl, Reply::Integer(0..)) => ObservedReply::Each(vec![Answer::AnyTtl]),
            (_, &Reply::Integer(number)) => ObservedReply::Each(vec![Answer::Integer(number)]),
            // History files do not distinguish a status from a bulk string, so go by the command.
            (
                Step::Set { get: false, counts: false, .. },
                Reply::Simple(text) | Reply::Bulk(text),
            ) if is_ok(text) => ObservedReply::Each(vec![Answer::Ok]),
            (_, Reply::Bulk(value)) => ObservedReply::Each(vec![Answer::Value(Value::new(value))]),
            _ => ObservedReply::Impossible,
        },
        (Shape::Each, Reply::Array(items)) if items.len() == command.steps.len() => {
            let answers = items.iter().map(|item| match item {
                Reply::Null => Some(Answer::Nil),
                Reply::Bulk(value) => Some(Answer::Value(Value::new(value))),
                _ => None,
            });
            answers.collect::<Option<_>>().map_or(ObservedReply::Impossible, ObservedReply::Each)
        }
        _ => ObservedReply::Impossible,
    }
}

/// A key interner that numbers keys in order of first appearance.
#[derive(Debug, Default)]
pub(super) struct Keys {
    numbers: BTreeMap<Bytes, usize>,
    pub(super) names: Vec<Bytes>,
}

impl Keys {
    pub(super) fn number(&mut self, key: &Bytes) -> usize {
        if let Some(&number) = self.numbers.get(key) {
            return number;
        }
        let number = self.names.len();
        self.numbers.insert(key.clone(), number);
        self.names.push(key.clone());
        number
    }
}
