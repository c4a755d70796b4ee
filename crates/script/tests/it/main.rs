//! Differential tests of scripts against `redis-server`.

mod answers;
mod random;
#[path = "../../../kv/tests/it/support/redis.rs"]
#[allow(dead_code, reason = "shared with the state machine's tests")]
mod redis;
mod state;
mod time;
