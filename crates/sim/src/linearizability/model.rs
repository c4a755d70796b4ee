//! The sequential model of string commands on a single key.
//!
//! The model has no clock, because keys expire by log time, which clients barely observe. Instead,
//! a key with a TTL expires at some point between two bounds, and the search chooses that point.

use std::time::Duration;

use bytes::Bytes;

use super::value::Value;

/// The state of one key; `None` if it is absent.
pub(super) type Cell = Option<Live>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Live {
    pub(super) value: Value,
    pub(super) expires: Option<ExpiryBounds>,
}

/// The bounds on a key's expiry time, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ExpiryBounds {
    /// The lower bound.
    pub(super) earliest: u64,
    /// The upper bound, or `u64::MAX` if there is none.
    pub(super) latest: u64,
}

/// The part of a command that acts on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Get,
    Length,
    Exists,
    /// `TTL` and `PTTL`.
    Ttl,
    Set {
        value: Value,
        bytes: Bytes,
        when: SetCondition,
        /// Whether the reply is the previous value.
        get: bool,
        /// Whether the reply is 1 or 0, as for `SETNX`.
        counts: bool,
        expiry: Expiry,
    },
    Delete,
    /// `GETDEL`.
    GetDelete,
    Add(i64),
    Append(Bytes),
    Persist,
    /// `EXPIRE` and `PEXPIRE`.
    Expire(Expiry),
    /// `GETEX`.
    GetAndExpire(Expiry),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetCondition {
    Always,
    IfAbsent,
    IfPresent,
}

/// A step's effect on the TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    Clear,
    Keep,
    /// The key expires after this duration, or immediately if it is zero.
    After(Duration),
}

/// A step's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Nil,
    Ok,
    Integer(i64),
    Value(Value),
    /// An error caused by the stored value.
    Error,
    /// A remaining TTL: any non-negative number.
    AnyTtl,
}

impl Step {
    /// Returns whether the step is read-only.
    pub(super) fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Get | Self::Length | Self::Exists | Self::Ttl | Self::GetAndExpire(Expiry::Keep)
        )
    }

    /// Returns whether the step may set a TTL, which makes its effect depend on when it ran.
    pub(super) fn sets_ttl(&self) -> bool {
        let (Self::Set { expiry, .. } | Self::Expire(expiry) | Self::GetAndExpire(expiry)) = self
        else {
            return false;
        };
        matches!(expiry, Expiry::After(_))
    }

    /// Executes the step, and returns the new cell and the answer. `expires` converts a TTL into
    /// expiry bounds.
    pub(super) fn run(
        &self,
        cell: Cell,
        expires: impl Fn(Duration) -> ExpiryBounds,
    ) -> (Cell, Answer) {
        let value_of = |cell: Cell| cell.map_or(Answer::Nil, |live| Answer::Value(live.value));
        let count = |flag: bool| Answer::Integer(i64::from(flag));
        match self {
            Self::Get => (cell, value_of(cell)),
            Self::Length => (cell, integer(cell.map_or(0, |live| live.value.length()))),
            Self::Exists => (cell, count(cell.is_some())),
            Self::Ttl => {
                let answer = match cell {
                    None => Answer::Integer(-2),
                    Some(Live { expires: None, .. }) => Answer::Integer(-1),
                    Some(_) => Answer::AnyTtl,
                };
                (cell, answer)
            }
            Self::Set { value, when, get, counts, expiry, .. } => {
                let applies = match when {
                    SetCondition::Always => true,
                    SetCondition::IfAbsent => cell.is_none(),
                    SetCondition::IfPresent => cell.is_some(),
                };
                let answer = match (counts, get) {
                    (true, _) => count(applies),
                    (false, true) => value_of(cell),
                    (false, false) if applies => Answer::Ok,
                    (false, false) => Answer::Nil,
                };
                let before = cell.and_then(|live| live.expires);
                let set = || with_expiry(Live { value: *value, expires: before }, *expiry, expires);
                (if applies { set() } else { cell }, answer)
            }
            Self::Delete => (None, count(cell.is_some())),
            Self::GetDelete => (None, value_of(cell)),
            Self::Add(by) => {
                let before = cell.map_or(Some(0), |live| live.value.number());
                let Some(sum) = before.and_then(|before| before.checked_add(*by)) else {
                    return (cell, Answer::Error);
                };
                let value = Value::new(sum.to_string().as_bytes());
                let expires = cell.and_then(|live| live.expires);
                (Some(Live { value, expires }), Answer::Integer(sum))
            }
            Self::Append(bytes) => {
                let before = cell.unwrap_or(Live { value: Value::EMPTY, expires: None });
                let value = before.value.append(bytes);
                (Some(Live { value, ..before }), integer(value.length()))
            }
            Self::Persist => {
                let had_ttl = cell.is_some_and(|live| live.expires.is_some());
                (cell.map(|live| Live { expires: None, ..live }), count(had_ttl))
            }
            Self::Expire(expiry) => {
                (cell.and_then(|live| with_expiry(live, *expiry, expires)), count(cell.is_some()))
            }
            Self::GetAndExpire(expiry) => {
                (cell.and_then(|live| with_expiry(live, *expiry, expires)), value_of(cell))
            }
        }
    }
}

fn with_expiry(live: Live, expiry: Expiry, expires: impl Fn(Duration) -> ExpiryBounds) -> Cell {
    match expiry {
        Expiry::Keep => Some(live),
        Expiry::Clear => Some(Live { expires: None, ..live }),
        Expiry::After(Duration::ZERO) => None,
        Expiry::After(time) => Some(Live { expires: Some(expires(time)), ..live }),
    }
}

fn integer(count: u64) -> Answer {
    Answer::Integer(i64::try_from(count).unwrap_or(i64::MAX))
}
