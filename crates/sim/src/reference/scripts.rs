//! The workloads' Lua scripts, and their equivalents in the reference model.

use bytes::Bytes;
use kontiki_resp::Reply;

use super::{Answer, Choice, Store};

/// Pops a job from a list, records its owner in a hash, and increments the owner's score in a
/// sorted set.
pub const TAKE: &str = "local job = redis.call('LPOP', KEYS[1])
if job then
  redis.call('HSET', KEYS[2], job, ARGV[1])
  redis.call('ZINCRBY', KEYS[3], 1, ARGV[1])
end
return job";

/// A rate limiter whose counter resets once it exceeds three.
pub const LIMIT: &str = "local count = redis.call('HINCRBY', KEYS[1], ARGV[1], 1)
if count > 3 then redis.call('HDEL', KEYS[1], ARGV[1]) end
return count";

/// Adds to a set and a list, then fails by using the list as a hash. The earlier writes must
/// persist.
pub const FAIL: &str = "redis.call('SADD', KEYS[1], ARGV[1])
redis.call('RPUSH', KEYS[2], ARGV[1])
return redis.call('HLEN', KEYS[2])";

/// Executes the model's equivalent of a script.
pub(super) fn run(
    store: &mut Store,
    script: &Bytes,
    arguments: &[Bytes],
    choice: &mut Choice,
) -> Answer {
    let mut call = |name: &'static str, arguments: &[&Bytes]| {
        let name = Bytes::from_static(name.as_bytes());
        let words: Vec<Bytes> =
            std::iter::once(&name).chain(arguments.iter().copied()).cloned().collect();
        match store.run(&words, choice) {
            error @ Reply::Error(_) => Err(error),
            reply => Ok(reply),
        }
    };
    let one = Bytes::from_static(b"1");
    match (std::str::from_utf8(script), arguments) {
        (Ok(TAKE), [list, hash, sorted, owner]) => {
            let job = call("LPOP", &[list])?;
            if let Reply::Bulk(job) = &job {
                call("HSET", &[hash, job, owner])?;
                call("ZINCRBY", &[sorted, &one, owner])?;
            }
            Ok(job)
        }
        (Ok(LIMIT), [hash, owner]) => {
            let count = call("HINCRBY", &[hash, owner, &one])?;
            if matches!(count, Reply::Integer(4..)) {
                call("HDEL", &[hash, owner])?;
            }
            Ok(count)
        }
        (Ok(FAIL), [set, list, value]) => {
            call("SADD", &[set, value])?;
            call("RPUSH", &[list, value])?;
            call("HLEN", &[list])
        }
        _ => panic!("unknown script"),
    }
}
