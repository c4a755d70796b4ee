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
