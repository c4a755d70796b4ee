//! Request generator for the collections workload: commands on all data types, transactions and
//! scripts.

use bytes::Bytes;

use crate::history::Request;
use crate::random::Random;
use crate::reference::scripts;

/// The keys of one key set, which share a slot.
pub(super) struct Keys {
    /// The common key prefix.
    pub(super) prefix: String,
    /// Whether elements are large enough for a few of them to split a collection into pages.
    pub(super) are_large: bool,
}

/// The maximum timeout of a blocking command, in milliseconds.
pub(super) const BLOCK_MS_MAX: u64 = 1200;

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

impl Keys {
    /// Returns a full key name: `h` is a hash, `l` and `m` are lists, `s` and `t` sets, `z` a
    /// sorted set and `q` a stream. `x` and `y` may have any type.
    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns a transaction that reads the whole key set.
    pub(super) fn read_all(&self) -> Request {
        let [h, l, m, s, t, z, q, x] =
            ["h", "l", "m", "s", "t", "z", "q", "x"].map(|name| self.key(name));
        Request::Transaction(vec![
            words(&["HGETALL", &h]),
            words(&["LRANGE", &l, "0", "-1"]),
            words(&["LRANGE", &m, "0", "-1"]),
            words(&["SMEMBERS", &s]),
            words(&["SMEMBERS", &t]),
            words(&["ZRANGE", &z, "0", "-1", "WITHSCORES"]),
            words(&["XRANGE", &q, "-", "+"]),
            words(&["XPENDING", &q, "g"]),
            words(&["TYPE", &x]),
        ])
    }

    /// Generates a request. `unique` is a number that is unique to it.
    pub(super) fn request(&self, random: &mut Random, unique: u64) -> Request {
        match random.below(12) {
            0 => {
                let count = random.between(2, 3);
                // Allow at most one `SPOP`, since the model enumerates the choices of only one
                // command.
                let inner = (0..count).map(|index| self.command(random, unique, index == 0));
                Request::Transaction(inner.collect())
            }
            1 | 2 => Request::Command(self.script(random, unique)),
            _ => Request::Command(self.command(random, unique, true)),
        }
    }

    fn script(&self, random: &mut Random, unique: u64) -> Vec<Bytes> {
        let [h, l, s, z] = ["h", "l", "s", "z"].map(|name| self.key(name));
        let owner = format!("w{}", random.below(2));
        match random.below(5) {
            0 | 1 => words(&["EVAL", scripts::TAKE, "3", &l, &h, &z, &owner]),
            2 | 3 => words(&["EVAL", scripts::LIMIT, "1", &h, &owner]),
            _ => words(&["EVAL", scripts::FAIL, "2", &s, &l, &unique.to_string()]),
        }
    }

    fn command(&self, random: &mut Random, unique: u64, may_spop: bool) -> Vec<Bytes> {
        // Pad some elements, since longer ones use a different encoding.
        let (pad_permille, min, max) =
            if self.are_large { (600, 1000, 7000) } else { (60, 70, 900) };
        let length =
            if random.chance(pad_permille) { random.between(min, max) as usize } else { 0 };
        let value = format!("{unique:0>length$}");
        match random.below(14) {
            0 | 1 => self.on_hash(random, &value, "h"),
            2..5 => self.on_list(random, &value, "l"),
            5 | 6 => self.on_set(random, &value, "s", may_spop),
            7 | 8 => self.on_sorted(random, &value, "z"),
            9..12 => self.on_stream(random, &value),
            _ => self.on_any(random, &value),
        }
    }

    fn on_hash(&self, random: &mut Random, value: &str, key: &str) -> Vec<Bytes> {
        let key = self.key(key);
        let field = format!("f{}", random.below(3));
        match random.below(7) {
            0 | 1 => words(&["HSET", &key, &field, value]),
            2 => words(&["HGET", &key, &field]),
            3 => words(&["HDEL", &key, &field]),
            4 => words(&["HINCRBY", &key, "n", "1"]),
            5 => words(&["HLEN", &key]),
            _ => words(&["HGETALL", &key]),
        }
    }

    fn on_list(&self, random: &mut Random, value: &str, key: &str) -> Vec<Bytes> {
        let (key, other) = (self.key(key), self.key("m"));
        let seconds = format!("{}", random.between(20, BLOCK_MS_MAX) as f64 / 1000.0);
        match random.below(13) {
            0..3 => words(&["RPUSH", &key, value]),
            3 => words(&["LPUSH", &key, value, &format!("{value}b")]),
            4 => words(&["LPOP", &key]),
            5 => words(&["RPOP", &key]),
            6 => words(&["LMOVE", &key, &other, "LEFT", "RIGHT"]),
            7 => words(&["LMOVE", &other, &key, "LEFT", "RIGHT"]),
            8 => words(&["BLPOP", &other, &seconds]),
            9 => words(&["BRPOP", &key, &seconds]),
            10 => words(&["BLMOVE", &key, &other, "LEFT", "RIGHT", &seconds]),
            11 => words(&["LLEN", &key]),
            _ => words(&["LRANGE", &other, "0", "-1"]),
        }
    }

    fn on_set(&self, random: &mut Random, value: &str, key: &str, may_spop: bool) -> Vec<Bytes> {
        let (key, other) = (self.key(key), self.key("t"));
        let member = format!("m{}", random.below(4));
        match random.below(8) {
            0 => words(&["SADD", &key, value, &member]),
            1 => words(&["SADD", &key, &member]),
            2 => words(&["SREM", &key, &member]),
            3 => words(&["SISMEMBER", &key, &member]),
            4 => words(&["SMOVE", &key, &other, &member]),
            5 if may_spop => words(&["SPOP", &key]),
            6 => words(&["SCARD", &key]),
            _ => words(&["SMEMBERS", &key]),
        }
    }

    fn on_sorted(&self, random: &mut Random, value: &str, key: &str) -> Vec<Bytes> {
        let key = self.key(key);
        let member = format!("w{}", random.below(3));
        let seconds = format!("{}", random.between(20, BLOCK_MS_MAX) as f64 / 1000.0);
        match random.below(9) {
            0 => words(&["ZADD", &key, &random.below(9).to_string(), value]),
            1 => words(&["ZADD", &key, &random.below(9).to_string(), &member]),
            2 => words(&["ZINCRBY", &key, "2", &member]),
            3 => words(&["ZREM", &key, &member]),
            4 => words(&["ZSCORE", &key, &member]),
            5 => words(&["ZRANK", &key, &member]),
            6 => words(&["ZPOPMIN", &key]),
            7 => words(&["BZPOPMIN", &key, &seconds]),
            _ => words(&["ZRANGE", &key, "0", "-1", "WITHSCORES"]),
        }
    }

    fn on_stream(&self, random: &mut Random, value: &str) -> Vec<Bytes> {
        let key = self.key("q");
        let id = format!("1-{}", random.below(8));
        let consumer = format!("c{}", random.below(3));
        let max = random.between(1, 3).to_string();
        let wait = random.between(20, BLOCK_MS_MAX).to_string();
        match random.below(14) {
            0..4 => words(&["XADD", &key, "1-*", "job", value]),
            4 => words(&["XGROUP", "CREATE", &key, "g", "0", "MKSTREAM"]),
            5 | 6 => {
                words(&["XREADGROUP", "GROUP", "g", &consumer, "COUNT", &max, "STREAMS", &key, ">"])
            }
            7 => {
                let front = ["XREADGROUP", "GROUP", "g", &consumer, "COUNT", &max, "BLOCK", &wait];
                words(&[&front[..], &["STREAMS", &key, ">"]].concat())
            }
            8 | 9 => words(&["XACK", &key, "g", &id]),
            10 => words(&["XAUTOCLAIM", &key, "g", &consumer, "0", "0", "JUSTID"]),
            11 => words(&["XPENDING", &key, "g"]),
            12 => words(&["XDEL", &key, &id]),
            _ => words(&["XRANGE", &key, "-", "+"]),
        }
    }

    /// Generates a command on a whole collection, which exercises its pages.
    fn on_whole(&self, random: &mut Random) -> Vec<Bytes> {
        let [h, l, m, s, t, z] = ["h", "l", "m", "s", "t", "z"].map(|name| self.key(name));
        match random.below(6) {
            0 => words(&["DEL", random.pick(&[h, l, s, z]).map_or("", |key| key)]),
            1 => words(&["RENAME", &l, &m]),
            2 => words(&["RENAME", &m, &l]),
            3 => words(&["RENAME", &s, &t]),
            4 => words(&["COPY", &l, &m, "REPLACE"]),
            _ => words(&["COPY", &s, &t, "REPLACE"]),
        }
    }

    /// Generates a command on a key of any type.
    fn on_any(&self, random: &mut Random, value: &str) -> Vec<Bytes> {
        let (key, other) = (self.key("x"), self.key("y"));
        let small = format!("{}", value.len());
        if self.are_large && random.chance(500) {
            return self.on_whole(random);
        }
        match random.below(12) {
            0 => words(&["DEL", &key]),
            1 => words(&["RENAME", &key, &other]),
            2 => words(&["RENAME", &other, &key]),
            3 => words(&["COPY", &key, &other, "REPLACE"]),
            4 => words(&["SET", &key, value]),
            5 => words(&["TYPE", &other]),
            6 => words(&["HSET", &key, "f0", value]),
            7 => words(&["HDEL", &key, "f0"]),
            8 => words(&["SADD", &key, &small]),
            9 => words(&["SREM", &key, &small]),
            10 => words(&["ZADD", &key, "1", &small]),
            _ => words(&["RPUSH", &key, value]),
        }
    }
}
