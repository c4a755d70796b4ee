//! Ordinary and extreme values for an argument, chosen by its type and name.

use bytes::Bytes;
use kontiki_commands::KEY_BYTES_MAX;
use kontiki_commands::table::{Entry, Group};
use kontiki_sim::random::Random;
use kontiki_types::{SYSTEM_DATABASE, key_in};

use super::grammar::Argument;

/// The kinds of values. Each has its own keys, so that most commands find the type that they need.
pub(super) const KINDS: [&str; 8] =
    ["string", "hash", "list", "set", "zset", "stream", "geo", "hll"];

/// The request that a value is for.
#[derive(Clone, Copy)]
pub(super) struct Context {
    pub(super) entry: &'static Entry,
    pub(super) targets_protected_keys: bool,
    /// The probability that a value is extreme.
    pub(super) extreme_permille: u64,
}

const INTEGERS: &[&str] = &[
    "-9223372036854775808",
    "-9223372036854775807",
    "-4611686018427387904",
    "-4294967296",
    "-2147483649",
    "-1000000",
    "-1",
    "0",
    "65536",
    "1000000",
    "8388607",
    "67108863",
    "2147483647",
    "4294967295",
    "4294967296",
    "9007199254740993",
    "9223372036854775",
    "4611686018427387904",
    "9223372036854775806",
    "9223372036854775807",
    "18446744073709551615",
];

const FLOATS: &[&str] = &[
    "inf",
    "-inf",
    "nan",
    "-0",
    "1e308",
    "-1e308",
    "5e-324",
    "1e4932",
    "1e-4950",
    "1e99999",
    "0x1p1023",
    "(inf",
    "180",
    "-180",
    "85.05112878",
    "-85.05112878",
    "40075000",
];

const STREAM_IDS: &[&str] = &[
    "0-0",
    "0-18446744073709551615",
    "18446744073709551615",
    "18446744073709551615-*",
    "18446744073709551615-18446744073709551615",
    "(18446744073709551615-18446744073709551615",
    "(0-0",
    "$",
    "-",
    "+",
];

const SCRIPTS: &[&str] = &[
    "return {KEYS, ARGV}",
    "return redis.call('GET', KEYS[1])",
    "for _, key in ipairs(KEYS) do redis.pcall('APPEND', key, 'x') end",
    "return cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(ARGV))))",
];

const EXTREME_SCRIPTS: &[&str] = &[
    "local s, t = string.rep('x', 2^20), {} for i = 1, 2000 do t[i] = s end return t",
    "local t = {} t[1] = t return t",
    "local t = {} for i = 1, 40 do t = {t, t} end return t",
    "local t = {} for i = 1, 40 do t = {t, t} end return #cjson.encode(t)",
    "return #string.rep('x', 2^31)",
    "return unpack({}, -2^31, 2^31 - 1)",
    "return redis.call('SET', string.rep('k', 70000), 1)",
    "return {err = 'a\\r\\n+b'}",
    "return {0/0, 2^63, {double = 0/0}, {big_number = string.rep('9', 99)}}",
    "\x1bLuaQ",
];

/// Settings that do not exist to restrict other clients, as `maxclients` and `maxmemory` do.
const SETTINGS: &[&str] = &[
    "slowlog-max-len",
    "slowlog-log-slower-than",
    "latency-monitor-threshold",
    "hash-max-listpack-entries",
    "tracking-table-max-keys",
    "requirepass",
    "save",
];

pub(super) fn pick<'a, T>(random: &mut Random, items: &'a [T]) -> &'a T {
    random.pick(items).expect("a choice")
}

fn one_of(random: &mut Random, words: &[&'static str]) -> Bytes {
    Bytes::from(*pick(random, words))
}

/// Returns a value for an argument that is neither a keyword nor a group.
pub(super) fn value(argument: &Argument, context: Context, random: &mut Random) -> Bytes {
    let is_extreme = random.chance(context.extreme_permille);
    let (name, kind) = (argument.name.as_str(), argument.kind.as_str());
    let is_id = context.entry.group == Group::Stream
        && (name.ends_with("id") || ["start", "end"].contains(&name));
    if kind == "key" || name == "sourcekey" {
        return key(context, is_extreme, random);
    }
    if !is_extreme {
        return ordinary(name, kind, is_id, context, random);
    }
    match (name, kind) {
        _ if random.chance(100) => string(random),
        _ if is_id => one_of(random, STREAM_IDS),
        ("script", _) => one_of(random, EXTREME_SCRIPTS),
        ("serialized-value", _) => payload(true, random),
        ("parameter", _) | (_, "pattern") => pattern(random),
        (
            "value" | "element" | "member" | "field" | "channel" | "message" | "group" | "consumer",
            "string",
        ) => string(random),
        (_, "integer" | "unix-time") => one_of(random, INTEGERS),
        _ if random.chance(500) => one_of(random, FLOATS),
        _ => one_of(random, INTEGERS),
    }
}

fn ordinary(name: &str, kind: &str, is_id: bool, context: Context, random: &mut Random) -> Bytes {
    let command = context.entry.name;
    let words: &[&str] = match (name, kind) {
        _ if is_id => match (command, name) {
            ("xadd", _) => &["*"],
            ("xreadgroup", _) => &[">", ">", "0"],
            ("xread", _) => &["0", "1-1", "3", "+"],
            (_, "start") => &["-", "0", "(1-1"],
            (_, "end") => &["+", "2"],
            _ => &["0", "1-1", "2-1", "3"],
        },
        ("serialized-value", _) => return payload(false, random),
        ("script", _) => SCRIPTS,
        ("parameter", _) => SETTINGS,
        ("function", _) => &["run", "extra"],
        ("function-code", _) => {
            &["#!lua name=extra\nredis.register_function('extra', function() return 1 end)"]
        }
        ("library-name", _) => &["extra"],
        ("username", _) => &["guest", "default"],
        ("rule", _) => {
            &["on", ">p", "%R~*", "%W~*", "~a*", "&*", "+@read", "-get", "(+set ~b)", "reset"]
        }
        ("command" | "command-name", _) => {
            &["client", "get", "sort", "eval", "georadius", "xread", "zunion"]
        }
        ("channel" | "shardchannel", _) => &["own:channel", "secret:channel"],
        ("group" | "groupname", _) => &["group", "group", "other"],
        ("operation", _) => &["AND", "OR", "XOR", "NOT"],
        ("encoding", _) => &["u8", "i1", "u63", "i64"],
        ("type", _) => &KINDS,
        ("subcommand", _) => &["GETREG", "DECODE", "ENCODING", "TODENSE"],
        ("timeout", _) if command != "client|pause" && !command.starts_with("wait") => &["0.001"],
        ("min" | "max", _) if command.contains("lex") => &["-", "+", "[1", "(b"],
        ("min" | "max", _) => &["-inf", "+inf", "1", "(3"],
        ("seconds" | "ttl", _) => &["1", "100000000"],
        (_, "unix-time") => &["1", "4102444800", "4102444800000"],
        ("cursor" | "bit" | "db" | "destination-db" | "index1" | "index2", _) => &["0", "1"],
        ("digest", _) => &["0123456789abcdef"],
        ("protover", _) => &["2", "3"],
        ("start" | "stop" | "end" | "index" | "rank" | "count", _) => {
            &["0", "1", "2", "10", "-1", "-2"]
        }
        // As a SORT pattern, each of these leads from the member `0` to an existing key.
        (_, "pattern") if context.targets_protected_keys => {
            &["*", "#", "secret:string*", "secret:hash*->0"]
        }
        (_, "pattern") => &["?*", "#", "own:string*", "own:hash*->0", "[0-9]"],
        (_, "double") => &["0", "1", "1.5", "13.4", "50"],
        _ => &["0", "1", "2", "3", "10"],
    };
    one_of(random, words)
}

fn key(context: Context, is_extreme: bool, random: &mut Random) -> Bytes {
    let kind = match context.entry.group {
        _ if random.chance(100) => pick(random, &KINDS),
        Group::String | Group::Bitmap => "string",
        Group::Hash => "hash",
        Group::List => "list",
        Group::Set => "set",
        Group::SortedSet => "zset",
        Group::Stream => "stream",
        Group::Geo => "geo",
        Group::HyperLogLog => "hll",
        _ if context.entry.name.starts_with("sort") => pick(random, &["list", "set", "zset"]),
        _ => pick(random, &KINDS),
    };
    if context.targets_protected_keys && random.chance(250) {
        return format!("secret:{kind}{}", random.below(2)).into();
    }
    if !is_extreme {
        return match random.below(8) {
            0 => format!("own:{kind}:large"),
            1 | 2 => format!("own:{{tag}}{kind}{}", random.below(2)),
            _ => format!("own:{kind}{}", random.below(3)),
        }
        .into();
    }
    match random.below(10) {
        0 | 1 => {
            let length =
                *pick(random, &[KEY_BYTES_MAX, KEY_BYTES_MAX, KEY_BYTES_MAX + 1, 65_530, 70_000]);
            let mut key = format!("own:{kind}").into_bytes();
            key.resize(length, b'a');
            key.into()
        }
        2 => key_in(SYSTEM_DATABASE, &one_of(random, &["users", "functions"])).into(),
        3 => key_in(1, format!("secret:{kind}0").as_bytes()).into(),
        4 => Bytes::from_static(pick::<&[u8]>(
            random,
            &[&b""[..], b"own:{}", b"own:\r\n\0", b"\xffdb\xfe\xfd", b"\xffdb\xfe\xfd\0"],
        )),
        _ => format!("own:{kind}:large").into(),
    }
}

fn string(random: &mut Random) -> Bytes {
    match random.below(8) {
        0 => Bytes::new(),
        1 => Bytes::from_static(b"\r\n+\0\xff"),
        2 => one_of(random, INTEGERS),
        3 => vec![b'9'; 5000].into(),
        4 => "é".repeat(100).into(),
        _ => vec![b'a'; *pick(random, &[65, 4096, 70_000, 70_000, 1 << 20])].into(),
    }
}

/// Returns a glob pattern that is expensive to match, malformed, or has a reserved prefix.
pub(super) fn pattern(random: &mut Random) -> Bytes {
    let length = *pick(random, &[30, 300, 1000, 30_000]);
    match random.below(7) {
        0 => format!("{}b", "*a".repeat(length)).into(),
        1 => format!("*{}b", "a".repeat(length)).into(),
        2 => format!("*[{}]b", "a-z".repeat(length)).into(),
        3 => format!("*{}b", "?".repeat(length)).into(),
        4 => one_of(random, &["[", "[^", "[a-", "\\", "*->", ""]),
        // SORT builds the names of reserved keys from these.
        5 => key_in(1, b"secret:string*").into(),
        _ => key_in(1, b"secret:hash*->0").into(),
    }
}

/// Returns a payload for RESTORE. A damaged one has a valid checksum, so that it reaches the
/// decoder.
fn payload(is_damaged: bool, random: &mut Random) -> Bytes {
    // A string, a set, a hash without and with a deadline, a sorted set, and a list of one plain node.
    let mut body = pick(
        random,
        &[
            &b"\x00\x01a"[..],
            b"\x02\x02\x01a\x01b",
            b"\x04\x01\x01a\x01b",
            b"\x18\0\0\0\0\0\x04\0\0\x01\x01\x01a\x01b",
            b"\x05\x01\x01a\0\0\0\0\0\0\xf0\x3f",
            b"\x12\x01\x01\x01a",
        ],
    )
    .to_vec();
    if is_damaged {
        let index = random.below(body.len() as u64) as usize;
        match random.below(3) {
            0 => body[0] = random.below(26) as u8,
            1 => body[index] = random.number() as u8,
            // The largest 64-bit length.
            _ => drop(body.splice(index..=index, [0x81, 0x7f, 255, 255, 255, 255, 255, 255, 255])),
        }
    }
    body.extend(10_u16.to_le_bytes());
    // CRC-64/Jones, reflected.
    let step = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5);
    let crc = body.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), step));
    body.extend(crc.to_le_bytes());
    body.into()
}
