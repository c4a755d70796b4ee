//! Random request generation, by data type.

mod geo;
mod hashes;
mod hyperloglogs;
mod keys;
mod later;
mod lists;
mod sets;
mod sorted_sets;
mod streams;
mod strings;

use bytes::Bytes;

pub use later::LATER_FAMILIES;

pub fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn number(number: i64) -> Bytes {
    number.to_string().into()
}

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }
}

pub const KEYS: [&str; 6] = ["a", "b", "c", "{a}d", "key:5", ""];

const VALUES: [&str; 22] = [
    "",
    "0",
    "1",
    "-1",
    "10",
    "12.5",
    "-3.25e2",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "007",
    " 1",
    "1 ",
    "hello",
    "Hello World",
    "ohmytext",
    "mynewtext",
    "\0\0\0",
    "\u{1}\u{80}",
    "abcabcabcabcabcabcabcabcabcabcabcabcabcabcabcabc",
    "line\r\nbreak",
    "xyzzy",
];

const NUMBERS: [&str; 24] = [
    "0",
    "1",
    "2",
    "3",
    "-1",
    "-2",
    "-3",
    "5",
    "7",
    "8",
    "10",
    "16",
    "31",
    "63",
    "100",
    "-100",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "67108863",
    "268435456",
    "33554432",
    "x",
    "1.5",
];

const SCORES: [&str; 20] = [
    "0", "-0", "1", "2", "3", "-1", "1.5", "0.1", "-2.75", "1e3", "1e17", "-1e17", "1e300", "inf",
    "-inf", "+inf", "0x10", "1e-400", "", " 1",
];

const LEX_BOUNDS: [&str; 12] =
    ["-", "+", "-", "+", "[f1", "(f1", "[f3", "(f30", "[f9", "(", "[", "f1"];

/// Relative expiries, chosen so that two of them set at different times never coincide. Even in
/// milliseconds they outlast a test, since Redis' clock and ours would reach them at different commands.
const TTLS: [&str; 9] = [
    "1000000",
    "20000000",
    "50000000",
    "0",
    "-1",
    "x",
    "9223372036854775807",
    "9223372036854775",
    "-9223372036854775808",
];

/// Absolute times in seconds, in the past and the far future.
const TIMESTAMPS: [&str; 8] =
    ["1", "0", "-5", "4000000000", "5000000000", "9000000000", "9223372036854775", "x"];

/// Unusual stream ids.
const IDS: [&str; 22] = [
    "-",
    "+",
    "$",
    ">",
    "0",
    "0-0",
    "0-1",
    "1-1",
    "7",
    "9",
    "(9",
    "(9-20",
    "(+",
    "10-*",
    "+9-007",
    "9-",
    "-9",
    "9-x",
    "9--1",
    "18446744073709551615-18446744073709551614",
    "(18446744073709551615-18446744073709551615",
    "18446744073709551616",
];

/// The commands for one data type.
pub struct Family {
    /// The type's name, as returned by `TYPE`.
    pub name: &'static str,
    /// The request templates. See [`fill`].
    pub templates: &'static [&'static str],
    /// Commands with unordered replies, which are sorted before comparison.
    pub unordered: &'static [&'static str],
    /// Commands with random replies, of which only the length is compared.
    pub random: &'static [&'static str],
}

/// All families. Strings come first, because their commands are mixed into the other families.
pub const FAMILIES: &[Family] = &[
    strings::FAMILY,
    hashes::FAMILY,
    lists::FAMILY,
    sorted_sets::FAMILY,
    sets::FAMILY,
    streams::FAMILY,
    keys::FAMILY,
    hyperloglogs::FAMILY,
    geo::FAMILY,
];

/// Generates a random request, usually well-formed.
pub fn request(family: &Family, random: &mut Random) -> Vec<Bytes> {
    let family = if random.below(8) == 0 { &FAMILIES[0] } else { family };
    unmixed_request(family, random)
}

/// Generates a request like [`request`], but only from the family's own templates.
pub fn unmixed_request(family: &Family, random: &mut Random) -> Vec<Bytes> {
    let template = random.pick(family.templates);
    let mut request = Vec::new();
    for word in template.split(' ') {
        fill(word, random, &mut request);
    }
    match random.below(40) {
        0 => request.truncate(1 + random.below(request.len() as u64) as usize),
        1 => request.push(text(random.pick(&VALUES))),
        _ => {}
    }
    if random.below(3) == 0 {
        request[0] = request[0].to_ascii_lowercase().into();
    }
    request
}

/// Expands one word of a template:
/// - `k` a key, `v` a value, `n` a number, `s` a relative time, `m` an absolute time, `M` one in
///   milliseconds
/// - `t` an integer type, `o` an offset in a bit field
/// - `f` a field or member name
/// - `c` a score, `e` a bound of a score range, `l` a bound of a lexicographic range
/// - `i` a stream id
/// - `G` a longitude or latitude, `R` a search distance
/// - `?` one of the following words or nothing, `+` repetitions of the next letter; anything else
///   is literal
fn fill(word: &str, random: &mut Random, request: &mut Vec<Bytes>) {
    const TYPES: [&str; 14] =
        ["u1", "u8", "i8", "u16", "i16", "u63", "u64", "i64", "i65", "i1", "u5", "x8", "i0", "u"];
    const OFFSETS: [&str; 10] = ["0", "1", "7", "8", "#0", "#1", "#3", "-1", "100", "#x"];
    match word {
        "+" => request.push(text(word)),
        "k" => request.push(text(random.pick(&KEYS))),
        "f" => {
            // Occasionally use more names than fit in a small collection.
            let numbers = if random.below(4) == 0 { 400 } else { 12 };
            request.push(text(&format!("f{}", random.below(numbers))));
        }
        "i" => request.push(match random.below(3) {
            0 => text(random.pick(&IDS)),
            _ => text(&format!("9-{}", random.below(150))),
        }),
        "G" => {
            // Most points are close together, and some are near the antimeridian or a pole.
            let around = random.pick(&[10, 10, 10, 10, 0, -45, 80, -84, 179, -179]);
            request.push(text(&format!("{around}.{:06}", random.below(1_000_000))));
        }
        "R" => request
            .push(text(random.pick(&["0", "1", "30", "70.5", "200", "900", "5000", "30000"]))),
        "v" => request.push(text(random.pick(&VALUES))),
        "c" => request.push(text(random.pick(&SCORES))),
        "e" => {
            let bracket = if random.below(4) == 0 { "(" } else { "" };
            request.push(text(&format!("{bracket}{}", random.pick(&SCORES))));
        }
        "l" => request.push(text(random.pick(&LEX_BOUNDS))),
        "n" => request.push(text(random.pick(&NUMBERS))),
        "s" => request.push(text(random.pick(&TTLS))),
        "m" => request.push(text(random.pick(&TIMESTAMPS))),
        "M" => {
            let timestamp = random.pick(&TIMESTAMPS);
            let far = timestamp.len() == 10;
            request.push(text(&format!("{timestamp}{}", if far { "000" } else { "" })));
        }
        "t" => request.push(text(random.pick(&TYPES))),
        "o" => request.push(text(random.pick(&OFFSETS))),
        _ => {
            if let Some(words) = word.strip_prefix('?') {
                let words: Vec<&str> = words.split('/').collect();
                let chosen = random.below(words.len() as u64 * 2) as usize;
                if let Some(words) = words.get(chosen) {
                    words.split('_').for_each(|word| fill(word, random, request));
                }
            } else if let Some(words) = word.strip_prefix('+') {
                for _ in 0..random.below(4) {
                    words.split('_').for_each(|word| fill(word, random, request));
                }
            } else {
                request.push(text(word));
            }
        }
    }
}
