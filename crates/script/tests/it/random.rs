//! Differential fuzzing against `redis-server`: random calls of library functions with arguments of
//! all types.

use crate::redis::{Protocol, Server, to_frame};
use crate::state::run;
use kontiki_types::SplitMix64;

/// Lua code that formats all results of a call, with sorted table keys and without addresses.
const PRELUDE: &str = "
local function show(value)
  if type(value) ~= 'table' then
    return type(value) .. ' ' .. tostring(value):gsub('^(%l+: )0x%x+', '%1')
  end
  local parts = {}
  for key, item in pairs(value) do parts[#parts + 1] = show(key) .. '=' .. show(item) end
  table.sort(parts)
  return '{' .. table.concat(parts, ', ') .. '}'
end
local function all(...)
  local shown = {}
  for at = 1, select('#', ...) do shown[at] = show((select(at, ...))) end
  return shown
end
";

/// The functions to call, each with its argument kinds; see [`argument`].
const CALLS: &[(&str, &str)] = &[
    ("string.find", "tpib"),
    ("string.match", "tpi"),
    ("string.gsub", "tpri"),
    ("string.sub", "tii"),
    ("string.byte", "tii"),
    ("string.format", "fvv"),
    ("string.rep", "ti"),
    ("tostring", "v"),
    ("tonumber", "ti"),
    ("table.concat", "vtii"),
    ("table.insert", "viv"),
    ("table.remove", "vi"),
    ("unpack", "vii"),
    ("select", "ivvv"),
    ("rawget", "vv"),
    ("next", "vv"),
    ("cjson.encode", "v"),
    ("cjson.decode", "j"),
    ("cmsgpack.pack", "vvv"),
    ("cmsgpack.unpack", "m"),
    ("cmsgpack.unpack_one", "mi"),
    ("cmsgpack.unpack_limit", "mii"),
    ("struct.pack", "svvv"),
    ("struct.unpack", "sti"),
    ("struct.size", "s"),
    ("bit.tobit", "v"),
    ("bit.band", "vvv"),
    ("bit.bxor", "vv"),
    ("bit.lshift", "vi"),
    ("bit.rshift", "vi"),
    ("bit.arshift", "vi"),
    ("bit.rol", "vi"),
    ("bit.tohex", "vi"),
    ("bit.bswap", "v"),
    ("redis.error_reply", "v"),
    ("redis.status_reply", "v"),
    ("redis.sha1hex", "v"),
];

/// A SplitMix64 generator.
struct Random(SplitMix64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        (self.0.number() % bound as u64) as usize
    }

    fn pick(&mut self, from: &[&str]) -> String {
        from[self.below(from.len())].to_owned()
    }

    fn concat_random(&mut self, from: &[&str], count_max: usize) -> String {
        (0..self.below(count_max + 1)).map(|_| self.pick(from)).collect()
    }
}

/// Generates an argument of a kind: `t` text, `p` pattern, `i` small integer, `b` boolean, `r`
/// replacement, `f` format string, `s` `struct` format, `j` JSON, `m` MessagePack, `v` any value.
fn argument(kind: char, random: &mut Random) -> String {
    if random.below(30) == 0 {
        return value(random, 1);
    }
    match kind {
        't' => {
            format!(
                "'{}'",
                random.concat_random(&["a", "b", "c", "1", "2", " ", "(", ")", "-", "ab"], 9)
            )
        }
        'p' => {
            const PARTS: &[&str] = &[
                "a", "b", "%a", "%d", ".", "[ab]", "[^a]", "[a-c]", "%s", "(", ")", "()", "*", "+",
                "-", "?", "%b()", "%f[%a]", "%1", "^", "$", "%W", "[%d%s]", "%",
            ];
            format!("'{}'", random.concat_random(PARTS, 6))
        }
        'i' => random.pick(&["0", "1", "2", "3", "-1", "-2", "7", "31", "1.5", "nil"]),
        'b' => random.pick(&["true", "false", "nil"]),
        'r' => {
            random.pick(&["'x'", "'%0%0'", "'%1'", "'%%'", "{a = 'z', b = 5}", "string.upper", "5"])
        }
        'f' => {
            const PARTS: &[&str] = &[
                "%d", "%5d", "%-5d", "%05.1f", "%s", "%10s", "%.2s", "%x", "%X", "%o", "%g", "%e",
                "%c", "%q", "%%", " ", "%i", "%u", "%y", "%",
            ];
            format!("'{}'", random.concat_random(PARTS, 3))
        }
        's' => {
            const PARTS: &[&str] = &[
                "<", ">", "!", "!4", "b", "B", "h", "H", "i", "I", "i3", "I2", "i8", "l", "L", "f",
                "d", "s", "x", "c2", "c0", "T", " ", "z", "i40", "!3",
            ];
            format!("'{}'", random.concat_random(PARTS, 5))
        }
        'j' => {
            const PARTS: &[&str] = &[
                "1",
                "-2.5",
                "1e3",
                "null",
                "true",
                "false",
                "[",
                "]",
                "{",
                "}",
                ",",
                ":",
                "\"a\"",
                "\"b\"",
                " ",
                "\"\\\\u00e9\"",
                "\"\\\\n\"",
                "01",
                "x",
                "[1,2]",
                "{\"a\":1}",
                "nan",
                "0x1f",
                "\"",
            ];
            format!("'{}'", random.concat_random(PARTS, 7))
        }
        'm' if random.below(2) == 0 => {
            let bytes = (0..random.below(8)).map(|_| format!("\\{}", random.below(256)));
            format!("'{}'", bytes.collect::<String>())
        }
        'm' => format!("cmsgpack.pack({}, {})", value(random, 2), value(random, 2)),
        _ => value(random, 2),
    }
}

/// Generates a value of any type. Tables have no holes, which would make their length unspecified.
fn value(random: &mut Random, depth: usize) -> String {
    const PLAIN: &[&str] = &[
        "nil",
        "true",
        "false",
        "0",
        "1",
        "-1",
        "255",
        "-129",
        "65536",
        "3.7",
        "-0.5",
        "1e15",
        "2^31",
        "-2^31",
        "2^40",
        "1e100",
        "1/3",
        "''",
        "'a'",
        "'5'",
        "'0x10'",
        "'a b'",
        "'x\\0y'",
        "cjson.null",
    ];
    if depth == 0 || random.below(4) > 0 {
        return random.pick(PLAIN);
    }
    let count = random.below(4);
    let plain = |random: &mut Random| loop {
        let value = value(random, depth - 1);
        if value != "nil" {
            return value;
        }
    };
    let items = (0..count).map(|index| match random.below(3) {
        0 => format!("k{index} = {}", plain(random)),
        _ => plain(random),
    });
    format!("{{{}}}", items.collect::<Vec<_>>().join(", "))
}

fn script(random: &mut Random) -> String {
    let (name, kinds) = CALLS[random.below(CALLS.len())];
    let arg_count = kinds.len().min(1 + random.below(kinds.len() + 1));
    let args: Vec<String> =
        kinds.chars().take(arg_count).map(|kind| argument(kind, random)).collect();
    // Both positions wrap to the smallest integer, and Lua shifts 2³¹ elements from there.
    if name == "table.insert" && args.len() == 3 && ["2^31", "-2^31"].contains(&args[1].as_str()) {
        return script(random);
    }
    let args = args.iter().map(|arg| format!(", {arg}")).collect::<String>();
    format!("return all(pcall({name}{args}))")
}

/// Scripts per seed.
const SCRIPTS: usize = 2_000;

#[test]
fn random_calls_match_redis() {
    let Some(server) = Server::start() else { return };
    for seed in 0..kontiki_testkit::form::scaled(100, 1) {
        compare(&server, seed);
    }
}

fn compare(server: &Server, seed: u64) {
    let mut random = Random(SplitMix64::new(seed));
    let scripts: Vec<String> = (0..SCRIPTS).map(|_| script(&mut random)).collect();
    let texts = scripts.iter().map(|script| format!("{PRELUDE}{script}").into_bytes());
    let texts: Vec<Vec<u8>> = texts.collect();
    let ours = run(texts.clone());
    let mut redis = server.connect(Protocol::Resp2);
    let mut mismatches = Vec::new();
    for ((script, text), ours) in scripts.iter().zip(&texts).zip(ours) {
        let theirs = redis.call(&[b"EVAL".as_slice(), text, b"0"]);
        let ours = to_frame(&ours, Protocol::Resp2);
        if ours != theirs {
            mismatches.push(format!("{script}\n  ours:  {ours:?}\n  redis: {theirs:?}"));
        }
    }
    let report = mismatches.iter().take(40).cloned().collect::<Vec<_>>().join("\n");
    assert!(mismatches.is_empty(), "seed {seed}: {} differ\n{report}", mismatches.len());
}
