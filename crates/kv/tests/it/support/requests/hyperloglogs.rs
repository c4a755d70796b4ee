//! Request templates for HyperLogLogs.

use super::Family;

pub const FAMILY: Family =
    Family { name: "hyperloglog", templates: TEMPLATES, unordered: &[], random: &[] };

/// These use separate keys, because Redis caches the last count in the string, and adds elements to
/// some values that other commands have corrupted.
const TEMPLATES: &[&str] = &[
    "PFADD one f +f",
    "PFADD one f f f f f f f f f",
    "PFADD two f +f",
    "PFCOUNT one",
    "PFCOUNT two",
    "PFCOUNT one two",
    "PFCOUNT one two k",
    "PFMERGE two one",
    "PFMERGE two one k",
    "PFDEBUG ?GETREG/DECODE two",
    "PFDEBUG ENCODING one",
    "PFDEBUG ?TODENSE/FOO two",
    "PFDEBUG ENCODING k",
    "EXPIRE one 1000",
    "TTL one",
    "DEL two",
];
