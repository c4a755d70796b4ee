//! Request templates for hashes.

use super::Family;

pub const FAMILY: Family = Family {
    name: "hash",
    templates: TEMPLATES,
    // Large hashes are ordered differently in Redis.
    unordered: &["HGETALL", "HKEYS", "HVALS"],
    random: &["HRANDFIELD", "HSCAN"],
};

const TEMPLATES: &[&str] = &[
    "HSET k f v +f_v",
    "HSET k f v +f_v",
    "HSET k f n",
    "HSET k f",
    "HMSET k f v +f_v",
    "HSETNX k f v",
    "HGET k f",
    "HMGET k f +f",
    "HDEL k f +f",
    "HDEL k f +f",
    "HLEN k",
    "HSTRLEN k f",
    "HEXISTS k f",
    "HINCRBY k f n",
    "HINCRBYFLOAT k f n",
    "HINCRBYFLOAT k f v",
    "HGETALL k",
    "HKEYS k",
    "HVALS k",
    "HSCAN k 0",
    "HSCAN k n ?MATCH_v ?COUNT_n ?FOO",
    "HRANDFIELD k",
    "HRANDFIELD k 3 ?WITHVALUES",
    "HRANDFIELD k -5 ?WITHVALUES/FOO",
    "HRANDFIELD k v",
    "TYPE k",
    "COPY k k ?REPLACE",
    "RENAME k k",
    "DEL k",
];

/// Field expiry, against Redis 8.8. Few names are used, so that commands meet. A relative deadline
/// cannot be compared, so each is absolute, invalid, zero, or for a field that is never queried.
pub const FIELD_EXPIRY: Family = Family {
    name: "hash",
    templates: &[
        "HSET k f1 n +f_v",
        "HSET k f2 v",
        "HSETEX k ?FNX/FXX ?EXAT_m/PXAT_M/KEEPTTL/EX_0 FIELDS 2 f1 n f v",
        "HSETEX k FIELDS 1 f2 v EXAT m ?FXX/KEEPTTL/FNX_FNX/PX",
        "HSETEX k EX s FIELDS n relative v",
        "HGETEX k ?EXAT_m/PXAT_M/PERSIST/PX_0 FIELDS 2 f f1 ?PERSIST/FIELDS",
        "HGETEX k EX s FIELDS n relative",
        "HGETDEL k FIELDS 2 f2 f",
        "HEXPIREAT k m ?NX/XX/GT/LT FIELDS 3 f1 f2 f",
        "HPEXPIREAT k M ?NX FIELDS 2 f1 f ?NX/XX/GT/LT",
        "HEXPIRE k s ?NX/XX FIELDS n relative",
        "HPEXPIRE k 0 ?NX/XX/GT/LT FIELDS 1 f1",
        "HPERSIST k FIELDS 2 f1 f",
        "HEXPIRETIME k FIELDS 3 f1 f2 f",
        "HPEXPIRETIME k FIELDS 3 f1 f2 f",
        "HTTL k FIELDS n absent",
        "HPTTL k ?FOO FIELDS 1 absent",
        "HINCRBY k f1 n",
        "HINCRBYFLOAT k f1 1.5",
        "HDEL k f1 +f",
        "HGETALL k",
        "HLEN k",
        "SET c v",
        "COPY k k ?REPLACE",
        "RENAME k k",
        "DEL k",
    ],
    ..FAMILY
};
