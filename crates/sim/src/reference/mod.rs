//! A minimal reference model of the Redis data types.
//!
//! It shares no code with the store. [`order`] checks a history against it, by searching for an
//! order in which the model returns the replies that the clients received.
//!
//! Deliberately missing: key expiry, which the string model covers ([`crate::linearizability`]),
//! and time-based stream ids.

pub mod order;
pub mod scripts;
mod streams;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kontiki_resp::Reply;

use streams::Stream;

/// The model's keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Store {
    keys: BTreeMap<Bytes, Value>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Value {
    Text(Bytes),
    Hash(BTreeMap<Bytes, Bytes>),
    List(VecDeque<Bytes>),
    Set(BTreeSet<Bytes>),
    Sorted(BTreeMap<Bytes, i64>),
    Stream(Stream),
}

/// Selects among the valid results of a non-deterministic command, such as `SPOP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The index of the selected result.
    pub at: usize,
    /// The number of valid results, set by the command.
    pub of: usize,
}

impl Choice {
    /// The first result.
    pub const FIRST: Self = Self { at: 0, of: 1 };
}

/// A reply, with errors as `Err` so that they end the command early.
type Answer = Result<Reply, Reply>;

fn error(line: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(line.as_bytes()))
}

fn ok() -> Reply {
    Reply::Simple(Bytes::from_static(b"OK"))
}

fn count(number: usize) -> Reply {
    Reply::Integer(number as i64)
}

fn boolean(flag: bool) -> Reply {
    count(usize::from(flag))
}

fn bulk_or_null(value: Option<Bytes>) -> Reply {
    value.map_or(Reply::Null, Reply::Bulk)
}

fn bulk_array(values: impl IntoIterator<Item = Bytes>) -> Reply {
    Reply::Array(values.into_iter().map(Reply::Bulk).collect())
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn text(number: i64) -> Bytes {
    number.to_string().into()
}

macro_rules! typed {
    ($($name:ident $variant:ident $type:ty;)+) => {
        impl Store {
            $(fn $name(&mut self, key: &Bytes) -> Result<&mut $type, Reply> {
                let empty = || Value::$variant(Default::default());
                match self.keys.entry(key.clone()).or_insert_with(empty) {
                    Value::$variant(value) => Ok(value),
                    _ => Err(error("WRONGTYPE")),
                }
            })+
        }
    };
}

typed! {
    text Text Bytes;
    hash Hash BTreeMap<Bytes, Bytes>;
    list List VecDeque<Bytes>;
    set Set BTreeSet<Bytes>;
    sorted Sorted BTreeMap<Bytes, i64>;
}

impl Value {
    /// Returns whether the value is an empty collection, whose key must be deleted.
    fn is_empty_collection(&self) -> bool {
        match self {
            Self::Text(_) | Self::Stream(_) => false,
            Self::Hash(hash) => hash.is_empty(),
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.is_empty(),
            Self::Sorted(set) => set.is_empty(),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Text(_) => "string",
            Self::Hash(_) => "hash",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::Sorted(_) => "zset",
            Self::Stream(_) => "stream",
        }
    }
}

impl Store {
    /// Executes a command and returns Redis's reply. Errors consist of just their code.
    ///
    /// # Panics
    /// The model does not support the command.
    pub fn run(&mut self, words: &[Bytes], choice: &mut Choice) -> Reply {
        let name = std::str::from_utf8(&words[0]).unwrap_or_default();
        let answer = match (name, &words[1..]) {
            ("EVAL", [script, _, arguments @ ..]) => scripts::run(self, script, arguments, choice),
            (_, arguments) if name.starts_with('X') => self.on_stream(name, arguments),
            (_, arguments) => self.on_value(name, arguments, choice),
        };
        self.keys.retain(|_, value| !value.is_empty_collection());
        answer.unwrap_or_else(|error| error)
    }

    fn on_value(&mut self, name: &str, arguments: &[Bytes], choice: &mut Choice) -> Answer {
        Ok(match (name, arguments) {
            ("DEL", keys) => count(keys.iter().filter_map(|key| self.keys.remove(key)).count()),
            ("TYPE", [key]) => {
                let kind = self.keys.get(key).map_or("none", Value::kind);
                Reply::Simple(Bytes::from_static(kind.as_bytes()))
            }
            ("RENAME", [from, to]) => {
                let value = self.keys.remove(from).ok_or_else(|| error("ERR"))?;
                self.keys.insert(to.clone(), value);
                ok()
            }
            ("COPY", [from, to, _replace]) => {
                let Some(value) = self.keys.get(from).cloned() else { return Ok(boolean(false)) };
                self.keys.insert(to.clone(), value);
                boolean(true)
            }
            ("SET", [key, value]) => {
                self.keys.insert(key.clone(), Value::Text(value.clone()));
                ok()
            }
            ("GET", [key]) if !self.keys.contains_key(key) => Reply::Null,
            ("GET", [key]) => Reply::Bulk(self.text(key)?.clone()),
            _ if name.starts_with('H') => self.on_hash(name, arguments)?,
            _ if name.starts_with('S') => self.on_set(name, arguments, choice)?,
            _ if name.contains('Z') => self.on_sorted(name, arguments)?,
            _ => self.on_list(name, arguments)?,
        })
    }

    fn on_hash(&mut self, name: &str, arguments: &[Bytes]) -> Answer {
        let (key, arguments) = arguments.split_first().expect("a key");
        let hash = self.hash(key)?;
        Ok(match (name, arguments) {
            ("HSET", [field, value]) => {
                boolean(hash.insert(field.clone(), value.clone()).is_none())
            }
            ("HGET", [field]) => bulk_or_null(hash.get(field).cloned()),
            ("HGETALL", []) => {
                bulk_array(hash.iter().flat_map(|(field, value)| [field.clone(), value.clone()]))
            }
            ("HLEN", []) => count(hash.len()),
            ("HDEL", fields) => count(fields.iter().filter_map(|field| hash.remove(field)).count()),
            ("HINCRBY", [field, by]) => {
                let before = hash.get(field).map_or(Some(0), |value| number(value));
                let sum = before.ok_or_else(|| error("ERR"))? + number(by).expect("a number");
                hash.insert(field.clone(), text(sum));
                Reply::Integer(sum)
            }
            _ => panic!("unsupported command {name}"),
        })
    }

    fn on_list(&mut self, name: &str, arguments: &[Bytes]) -> Answer {
        let (key, arguments) = arguments.split_first().expect("a key");
        let list = self.list(key)?;
        Ok(match (name, arguments) {
            ("RPUSH", values) => {
                list.extend(values.iter().cloned());
                count(list.len())
            }
            ("LPUSH", values) => {
                values.iter().for_each(|value| list.push_front(value.clone()));
                count(list.len())
            }
            ("LPOP", []) => bulk_or_null(list.pop_front()),
            ("RPOP", []) => bulk_or_null(list.pop_back()),
            ("BLPOP", [_]) => {
                list.pop_front().map_or(Reply::Null, |element| bulk_array([key.clone(), element]))
            }
            ("BRPOP", [_]) => {
                list.pop_back().map_or(Reply::Null, |element| bulk_array([key.clone(), element]))
            }
            ("LMOVE" | "BLMOVE", [to, _left, _right, ..]) => {
                let Some(value) = list.front().cloned() else { return Ok(Reply::Null) };
                self.list(to)?.push_back(value.clone());
                self.list(key)?.pop_front();
                Reply::Bulk(value)
            }
            ("LLEN", []) => count(list.len()),
            ("LRANGE", [_, _]) => bulk_array(list.iter().cloned()),
            ("LREM", [_, value]) => {
                let before = list.len();
                list.retain(|other| other != value);
                count(before - list.len())
            }
            ("LINSERT", [_before, pivot, value]) => {
                match list.iter().position(|other| other == pivot) {
                    Some(index) => {
                        list.insert(index, value.clone());
                        count(list.len())
                    }
                    None if list.is_empty() => count(0),
                    None => Reply::Integer(-1),
                }
            }
            _ => panic!("unsupported command {name}"),
        })
    }

    fn on_set(&mut self, name: &str, arguments: &[Bytes], choice: &mut Choice) -> Answer {
        let (key, arguments) = arguments.split_first().expect("a key");
        let set = self.set(key)?;
        Ok(match (name, arguments) {
            ("SADD", values) => {
                count(values.iter().filter(|value| set.insert((*value).clone())).count())
            }
            ("SREM", values) => count(values.iter().filter(|value| set.remove(*value)).count()),
            ("SISMEMBER", [value]) => boolean(set.contains(value)),
            ("SCARD", []) => count(set.len()),
            ("SMEMBERS", []) => bulk_array(set.iter().cloned()),
            ("SPOP", []) => {
                choice.of = set.len().max(1);
                let value = set.iter().nth(choice.at).cloned();
                value.iter().for_each(|value| _ = set.remove(value));
                bulk_or_null(value)
            }
            ("SMOVE", _) if set.is_empty() => count(0),
            ("SMOVE", [to, value]) => {
                let is_member = set.contains(value);
                self.set(to)?;
                if is_member {
                    self.set(key)?.remove(value);
                    self.set(to)?.insert(value.clone());
                }
                boolean(is_member)
            }
            _ => panic!("unsupported command {name}"),
        })
    }

    fn on_sorted(&mut self, name: &str, arguments: &[Bytes]) -> Answer {
        let (key, arguments) = arguments.split_first().expect("a key");
        let set = self.sorted(key)?;
        let mut ranks: Vec<(i64, Bytes)> =
            set.iter().map(|(member, score)| (*score, member.clone())).collect();
        ranks.sort_unstable();
        Ok(match (name, arguments) {
            ("ZADD", [score, member]) => {
                let score = number(score).expect("a number");
                boolean(set.insert(member.clone(), score).is_none())
            }
            ("ZINCRBY", [by, member]) => {
                let score = set.entry(member.clone()).or_default();
                *score += number(by).expect("a number");
                Reply::Bulk(text(*score))
            }
            ("ZREM", members) => {
                count(members.iter().filter_map(|member| set.remove(member)).count())
            }
            ("ZSCORE", [member]) => bulk_or_null(set.get(member).copied().map(text)),
            ("ZRANK", [member]) => {
                let rank = ranks.iter().position(|(_, other)| other == member);
                rank.map_or(Reply::Null, count)
            }
            ("ZCARD", []) => count(ranks.len()),
            ("ZRANGE", [_, _, _with_scores]) => {
                bulk_array(ranks.into_iter().flat_map(|(score, member)| [member, text(score)]))
            }
            ("ZPOPMIN", []) => {
                let first = ranks.into_iter().next();
                first.iter().for_each(|(_, member)| _ = set.remove(member));
                bulk_array(first.into_iter().flat_map(|(score, member)| [member, text(score)]))
            }
            ("BZPOPMIN", [_]) => {
                let Some((score, member)) = ranks.into_iter().next() else {
                    return Ok(Reply::Null);
                };
                set.remove(&member);
                bulk_array([key.clone(), member, text(score)])
            }
            _ => panic!("unsupported command {name}"),
        })
    }
}

/// Returns whether a command is read-only.
fn is_read_only(words: &[Bytes]) -> bool {
    const NAMES: [&str; 18] = [
        "GET",
        "TYPE",
        "HGET",
        "HGETALL",
        "HLEN",
        "LLEN",
        "LRANGE",
        "SISMEMBER",
        "SCARD",
        "SMEMBERS",
        "ZSCORE",
        "ZRANK",
        "ZCARD",
        "ZRANGE",
        "XLEN",
        "XRANGE",
        "XPENDING",
        "XINFO",
    ];
    NAMES.iter().any(|name| words[0] == name.as_bytes())
}

/// Returns whether `reply` matches the model's. Errors are compared by code, and unordered
/// collections in any order.
fn matches_reply(words: &[Bytes], expected: &Reply, reply: &Reply) -> bool {
    let sorted = |reply: &Reply, size: usize| {
        let Reply::Array(parts) = reply else { return None };
        let mut parts: Vec<String> = parts.chunks(size).map(|chunk| format!("{chunk:?}")).collect();
        parts.sort_unstable();
        Some(parts)
    };
    match (&words[0][..], expected, reply) {
        (_, Reply::Error(expected), Reply::Error(line)) => {
            line.split(|byte| *byte == b' ').next() == Some(&expected[..])
        }
        (b"HGETALL", ..) => sorted(expected, 2) == sorted(reply, 2),
        (b"SMEMBERS", ..) => sorted(expected, 1) == sorted(reply, 1),
        _ => expected == reply,
    }
}

#[cfg(test)]
mod tests;
