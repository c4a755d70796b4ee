//! Error replies with the texts of Redis 7.4.

use bytes::Bytes;
use kontiki_types::ClusterVersion;
use kontiki_values::Reply;

pub(crate) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const NOT_A_SMALL_INTEGER: &str =
    "ERR value is out of range, value must between -2147483648 and 2147483647";
pub(crate) const NOT_A_FLOAT: &str = "ERR value is not a valid float";
pub(crate) const NOT_FINITE: &str = "ERR increment would produce NaN or Infinity";
pub(crate) const OVERFLOW: &str = "ERR increment or decrement would overflow";
pub(crate) const DECREMENT_OVERFLOW: &str = "ERR decrement would overflow";
pub(crate) const OFFSET_RANGE: &str = "ERR offset is out of range";
pub(crate) const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
pub(crate) const BIT_OFFSET: &str = "ERR bit offset is not an integer or out of range";
pub(crate) const BIT_VALUE: &str = "ERR bit is not an integer or out of range";
pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";
pub(crate) const BIT_ARGUMENT: &str = "ERR The bit argument must be 1 or 0.";
pub(crate) const BITOP_NOT: &str = "ERR BITOP NOT must be called with a single source key.";
pub(crate) const BITFIELD_TYPE: &str = "ERR Invalid bitfield type. Use something like i16 u8. \
     Note that u64 is not supported but i64 is.";
pub(crate) const BITFIELD_READ_ONLY: &str = "ERR BITFIELD_RO only supports the GET subcommand";
pub(crate) const OVERFLOW_RULE: &str = "ERR Invalid OVERFLOW type specified";
pub(crate) const DATABASE: &str = "ERR DB index is out of range";
pub(crate) const FIRST_DATABASE: &str = "ERR invalid first DB index";
pub(crate) const SECOND_DATABASE: &str = "ERR invalid second DB index";
pub(crate) const TOO_MANY_SWAPPED: &str = "ERR SWAPDB takes at most 131072 keys";
pub(crate) const SLOTS_MISSING: &str = "TRYAGAIN SWAPDB needs all slots; in a store of several \
     groups it cannot be part of a transaction or a script";
pub(crate) const SAME_OBJECT: &str = "ERR source and destination objects are the same";
pub(crate) const EXPIRE_NX: &str =
    "ERR NX and XX, GT or LT options at the same time are not compatible";
pub(crate) const EXPIRE_GT_LT: &str = "ERR GT and LT options at the same time are not compatible";
pub(crate) const LCS_LENGTH_AND_INDEXES: &str =
    "ERR If you want both the length and indexes, please just use IDX.";
pub(crate) const LCS_TYPE: &str = "ERR The specified keys must contain string values";
pub(crate) const LCS_TOO_LARGE: &str =
    "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
pub(crate) const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access \
     frequency not tracked. Please note that when switching between policies at runtime LRU and \
     LFU data will take some time to adjust.";
pub(crate) const NO_IDLE_TIME: &str = "ERR An LFU maxmemory policy is selected, idle time not \
     tracked. Please note that when switching between policies at runtime LRU and LFU data will \
     take some time to adjust.";
pub(crate) const COUNT_RANGE: &str = "ERR value is out of range, value must between \
     -9223372036854775807 and 9223372036854775807";
pub(crate) const OUT_OF_RANGE: &str = "ERR value is out of range";
pub(crate) const HASH_INTEGER: &str = "ERR hash value is not an integer";
pub(crate) const HASH_FLOAT: &str = "ERR hash value is not a float";
pub(crate) const INVALID_CURSOR: &str = "ERR invalid cursor";
pub(crate) const VALUE_TOO_LARGE: &str = "ERR a value may have at most 8 MiB";
pub(crate) const COLLECTION_TOO_LARGE: &str =
    "ERR a hash, set, sorted set or sorted list may have at most 128 MiB";
pub(crate) const COLLECTION_FULL: &str = "ERR a hash, set or sorted set may have at most 4 GiB";

// Sorted sets and sets.
pub(crate) const NX_AND_XX: &str = "ERR XX and NX options at the same time are not compatible";
pub(crate) const GT_LT_AND_NX: &str =
    "ERR GT, LT, and/or NX options at the same time are not compatible";
pub(crate) const INCR_PAIRS: &str = "ERR INCR option supports a single increment-element pair";
pub(crate) const SCORE_NAN: &str = "ERR resulting score is not a number (NaN)";
pub(crate) const SCORE_RANGE: &str = "ERR min or max is not a float";
pub(crate) const LEX_RANGE: &str = "ERR min or max not valid string range item";
pub(crate) const LIMIT_BY_RANK: &str = "ERR syntax error, LIMIT is only supported in combination \
     with either BYSCORE or BYLEX";
pub(crate) const SCORES_BY_LEX: &str =
    "ERR syntax error, WITHSCORES not supported in combination with BYLEX";
pub(crate) const TOO_MANY_KEYS: &str = "ERR Number of keys can't be greater than number of args";
pub(crate) const LIMIT_NEGATIVE: &str = "ERR LIMIT can't be negative";
pub(crate) const WEIGHT: &str = "ERR weight value is not a float";

pub(crate) const INDEX_RANGE: &str = "ERR index out of range";
pub(crate) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
pub(crate) const NO_KEYS: &str = "ERR numkeys should be greater than 0";
pub(crate) const COUNT_ZERO: &str = "ERR count should be greater than 0";
pub(crate) const COUNT_NEGATIVE: &str = "ERR COUNT can't be negative";
pub(crate) const MAXLEN_NEGATIVE: &str = "ERR MAXLEN can't be negative";
pub(crate) const RANK_ZERO: &str = "ERR RANK can't be zero: use 1 to start from the first match, \
     2 from the second ... or use negative to start from the end of the list";

pub(crate) const SORT_BY: &str = "ERR BY option of SORT denied in cluster mode.";
pub(crate) const SORT_GET: &str = "ERR GET option of SORT denied in cluster mode.";
pub(crate) const SORT_NUMBER: &str = "ERR One or more scores can't be converted into double";

pub(crate) const NO_HYPERLOGLOG: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
pub(crate) const CORRUPT_HYPERLOGLOG: &str = "INVALIDOBJ Corrupted HLL object detected";
pub(crate) const NO_SPECIFIED_KEY: &str = "ERR The specified key does not exist";
pub(crate) const NOT_SPARSE: &str = "ERR HLL encoding is not sparse";
pub(crate) const SELF_TEST: &str = "ERR TESTFAILED estimates are not close";

pub(crate) const UNIT: &str = "ERR unsupported unit provided. please use M, KM, FT, MI";
pub(crate) const RADIUS: &str = "ERR need numeric radius";
pub(crate) const WIDTH: &str = "ERR need numeric width";
pub(crate) const HEIGHT: &str = "ERR need numeric height";
pub(crate) const NEGATIVE_RADIUS: &str = "ERR radius cannot be negative";
pub(crate) const NEGATIVE_BOX: &str = "ERR height or width cannot be negative";
pub(crate) const GEO_COUNT: &str = "ERR COUNT must be > 0";
pub(crate) const ANY_WITHOUT_COUNT: &str = "ERR the ANY argument requires COUNT argument";
pub(crate) const NO_SUCH_MEMBER: &str = "ERR could not decode requested zset member";
pub(crate) const SEARCH_STORE_WITH_OPTIONS: &str =
    "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
pub(crate) const RADIUS_STORE_WITH_OPTIONS: &str =
    "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options";

pub(crate) const BUSY_KEY: &str = "BUSYKEY Target key name already exists.";
pub(crate) const IDLE_TIME: &str = "ERR Invalid IDLETIME value, must be >= 0";
pub(crate) const FREQUENCY: &str = "ERR Invalid FREQ value, must be >= 0 and <= 255";
pub(crate) const TIME_TO_LIVE: &str = "ERR Invalid TTL value, must be >= 0";
pub(crate) const PAYLOAD: &str = "ERR DUMP payload version or checksum are wrong";
pub(crate) const BAD_DATA: &str = "ERR Bad data format";

/// Returns an error reply with a static text.
pub(crate) fn fixed(text: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(text.as_bytes()))
}

/// Returns an error reply concatenated from `parts`.
pub(crate) fn concat(parts: &[&[u8]]) -> Reply {
    let mut text = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
    for part in parts {
        // A RESP error is a single line, even if it echoes client input.
        text.extend(
            part.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }),
        );
    }
    Reply::Error(text.into())
}

/// Returns the error for a wrong number of arguments. `command` is the name in the
/// [table](crate::table), such as `object|encoding` for a subcommand.
pub fn wrong_arity(command: &str) -> Reply {
    concat(&[b"ERR wrong number of arguments for '", command.as_bytes(), b"' command"])
}

/// Returns the error for a multi-key sorted set command without input keys.
pub(crate) fn no_sorted_sets(command: &str) -> Reply {
    concat(&[b"ERR at least 1 input key is needed for '", command.as_bytes(), b"' command"])
}

/// Returns the error for a TTL that is not positive, or is too large.
pub(crate) fn expire_time(command: &str) -> Reply {
    concat(&[b"ERR invalid expire time in '", command.as_bytes(), b"' command"])
}

/// Returns the error for an unknown option of the EXPIRE family.
pub(crate) fn unsupported_option(option: &[u8]) -> Reply {
    concat(&[b"ERR Unsupported option ", truncate(option, usize::MAX)])
}

/// Returns the error for a subcommand that is not in the table.
pub fn unknown_subcommand(command: &str, name: &[u8]) -> Reply {
    let container = command.to_ascii_uppercase();
    let name = truncate(name, ECHO_BYTES_MAX);
    concat(&[b"ERR unknown subcommand '", name, b"'. Try ", container.as_bytes(), b" HELP."])
}

/// Returns the error for a subcommand with unrecognised arguments.
pub fn wrong_subcommand(command: &str, name: &[u8]) -> Reply {
    let container = command.to_ascii_uppercase();
    let name = truncate(name, ECHO_BYTES_MAX);
    let text = b"ERR unknown subcommand or wrong number of arguments for '";
    concat(&[text, name, b"'. Try ", container.as_bytes(), b" HELP."])
}

/// Returns the error for a command that is not in the [table](crate::table). The error echoes about
/// 128 bytes of the arguments.
pub fn unknown(args: &[Bytes]) -> Reply {
    let name = args.first().map_or(&[][..], |name| truncate(name, ECHO_BYTES_MAX));
    let mut rest = Vec::new();
    for arg in args.iter().skip(1) {
        if rest.len() >= ECHO_BYTES_MAX {
            break;
        }
        let bytes_max = ECHO_BYTES_MAX - rest.len();
        rest.push(b'\'');
        rest.extend_from_slice(truncate(arg, bytes_max));
        rest.extend_from_slice(b"' ");
    }
    concat(&[b"ERR unknown command '", name, b"', with args beginning with: ", &rest])
}

/// The most bytes of client input that an error echoes.
const ECHO_BYTES_MAX: usize = 128;

/// Truncates `text` to `bytes_max` bytes, and at the first NUL byte as C's `printf` does.
pub(crate) fn truncate(text: &[u8], bytes_max: usize) -> &[u8] {
    let prefix = &text[..text.len().min(bytes_max)];
    &prefix[..prefix.iter().position(|&byte| byte == 0).unwrap_or(prefix.len())]
}

/// Returns the error for a command that needs a later cluster version.
pub(crate) fn cluster_version(needed: ClusterVersion, actual: ClusterVersion) -> Reply {
    let line = format!(
        "ERR the command needs cluster version {needed}, but the cluster is at version {actual}"
    );
    Reply::Error(line.into())
}
