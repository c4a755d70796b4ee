//! Request templates for sets.

use super::Family;

pub const FAMILY: Family = Family {
    name: "set",
    templates: TEMPLATES,
    // Non-integer sets are ordered differently in Redis.
    unordered: &["SMEMBERS", "SUNION", "SINTER", "SDIFF"],
    random: &["SRANDMEMBER", "SSCAN"],
};

/// Omits `SPOP`, which would leave the two sides with different members.
const TEMPLATES: &[&str] = &[
    "SADD k f +f",
    "SADD k f +f",
    "SADD k n +n",
    "SADD k n +n +n",
    "SADD k v",
    "SREM k f +f",
    "SREM k n +n",
    "SISMEMBER k f",
    "SISMEMBER k n",
    "SMISMEMBER k f +n +f",
    "SCARD k",
    "SMEMBERS k",
    "SMOVE k k f",
    "SMOVE k k n",
    "SRANDMEMBER k",
    "SRANDMEMBER k 3 ?FOO",
    "SRANDMEMBER k -5",
    "SRANDMEMBER k v",
    "SSCAN k 0",
    "SSCAN k n ?MATCH_v ?COUNT_n ?FOO",
    "SUNION k +k",
    "SINTER k +k",
    "SDIFF k +k",
    "SUNIONSTORE k k +k",
    "SINTERSTORE k k +k",
    "SDIFFSTORE k k +k",
    "SINTERCARD 2 k k ?LIMIT_n/FOO ?LIMIT_2/LIMIT",
    "SINTERCARD n k k",
    "ZADD k c f",
    "TYPE k",
    "COPY k k ?REPLACE",
    "RENAME k k",
    "DEL k",
];
