//! Request templates for `SORT`, which works on several types.

use super::Family;

pub const FAMILY: Family =
    Family { name: "keys", templates: TEMPLATES, unordered: &[], random: &[] };

/// The weights of the elements `f0`, `f1`, … are in keys and hashes named after them.
const TEMPLATES: &[&str] = &[
    "RPUSH k f n +f +n",
    "RPUSH k n n n",
    "SADD k f f f",
    "SADD k n n",
    "ZADD k 1 f 2 n",
    "SET w_f0 n",
    "SET w_f1 n",
    "SET w_f2 v",
    "MSET w_f3 3 w_f4 2 w_1 7 w_2 5",
    "HSET w_f5 f1 n f2 v",
    "HSET w_f6 f1 n",
    "HSET w_1 f1 n",
    "DEL w_f0 w_f2 w_1",
    "SORT k ?DESC/ASC",
    "SORT k ALPHA ?DESC/asc ?LIMIT_n_n/LIMIT_1_2",
    "SORT k BY w_* ?DESC ?LIMIT_n_n/LIMIT_0_3 ?GET_w_*/GET_# ?GET_w_*->f1/GET_nostar",
    "SORT k by w_*->f1 ?desc ?get_# ?FOO",
    "SORT k BY nosort ?DESC ?LIMIT_n_n GET # GET w_*",
    "SORT k ?ALPHA STORE k",
    "SORT k BY w_* GET w_* GET w_*-> STORE k",
    "SORT k LIMIT 1 ?STORE_k ?BY",
    "SORT_RO k ALPHA ?STORE_k",
    "SORT_RO k BY w_* ?LIMIT_2_2",
    "LRANGE k 0 -1",
    "DEL k",
];
