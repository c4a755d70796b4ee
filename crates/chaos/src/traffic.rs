//! Background traffic, which moves the checked workloads onto other code paths: off the event loop,
//! behind offloaded work, and beside expiry and blocked clients. Its own replies are not checked.

use std::time::Duration;

use kontiki_sim::history::Request;
use kontiki_sim::random::Random;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::connection::ClientContext;
use super::load::Role;

/// The keys that clients block on.
pub(super) const QUEUES: [&str; 3] = ["queue:0", "queue:1", "queue:2"];

const SPIN: &str =
    "for i = 1, tonumber(ARGV[1]) do end if KEYS[1] then redis.call('INCR', KEYS[1]) end";
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A kind of client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Scans,
    SlowScripts,
    BlockingPops,
    /// Sends requests, and disconnects without reading the replies.
    Departures,
    /// Small writes, which the event loop applies inline.
    Counters,
    Pushes,
    LargeValues,
    Expiry,
}

impl Traffic {
    /// The kinds that write no key.
    pub(super) const READERS: [Self; 4] =
        [Self::Scans, Self::SlowScripts, Self::BlockingPops, Self::Departures];
    pub(super) const WRITERS: [Self; 4] =
        [Self::Counters, Self::Pushes, Self::LargeValues, Self::Expiry];

    /// Starts this kind's clients. The frequent kinds keep clients on every node.
    pub(super) fn start(self, runtime: &Runtime, context: &ClientContext, random: &mut Random) {
        let per_node = match self {
            Self::Scans => 1,
            Self::Counters => 2,
            _ => return drop(runtime.spawn(self.run(context.clone(), random.fork()))),
        };
        for address in context.addresses.repeat(per_node) {
            let context = ClientContext { addresses: vec![address].into(), ..context.clone() };
            runtime.spawn(self.run(context, random.fork()));
        }
    }

    /// Runs until the workload is stopped.
    async fn run(self, context: ClientContext, mut random: Random) {
        let permille = if matches!(self, Self::Scans | Self::Counters) { 750 } else { 350 };
        let role = Role::Traffic { kind: self as u64, permille };
        while let Some(mut connection) = context.connect(&mut random).await {
            for _ in 0..random.between(1, 200) {
                if !context.await_turn(role).await {
                    return;
                }
                let (requests, pause_ms) = self.next(&mut random);
                let call = async {
                    connection.send(&requests).await.filter(|()| self != Self::Departures)?;
                    for request in &requests {
                        connection.read_response(request).await?;
                    }
                    Some(())
                };
                let is_complete = timeout(REPLY_TIMEOUT, call).await == Ok(Some(()));
                if pause_ms > 0 {
                    sleep(random.time(Duration::ZERO, Duration::from_millis(pause_ms))).await;
                }
                if !is_complete {
                    break;
                }
            }
        }
    }

    /// Returns a pipeline, and the longest pause after it in milliseconds.
    fn next(self, random: &mut Random) -> (Vec<Request>, u64) {
        let one = |words: &[&str]| vec![Request::command(words)];
        let [queue, other_queue] = [(); 2].map(|()| QUEUES[random.below(3) as usize]);
        let iterations = random.below(10_000_000).to_string();
        match self {
            Self::Scans => (one(&["SCAN", "0", "COUNT", "1"]), 0),
            // `b` starts in the first group, which coordinates most transactions.
            Self::Counters if random.chance(800) => (one(&["INCR", "b"]), 0),
            Self::Counters => (one(&["INCR", &format!("counter:{}", random.below(16))]), 0),
            Self::SlowScripts => (one(&["EVAL", SPIN, "0", &iterations]), 2000),
            Self::BlockingPops => (one(&["BLPOP", queue, other_queue, "0.1"]), 10),
            Self::Departures if random.chance(500) => (one(&["BRPOP", queue, "0"]), 100),
            Self::Departures => ([one(&["WATCH", queue]), one(&["MULTI"])].concat(), 100),
            Self::Pushes if random.chance(20) => {
                (one(&["EVAL", SPIN, "1", "spins", &iterations]), 0)
            }
            Self::Pushes => (one(&["RPUSH", queue, "job"]), 100),
            Self::LargeValues => (vec![large_value(random)], 300),
            Self::Expiry => {
                let (count, ttl) = (random.between(1, 150), random.between(1, 500).to_string());
                let keys = (0..count).map(|_| format!("volatile:{}", random.number()));
                (keys.map(|key| Request::command(&["SET", &key, "1", "PX", &ttl])).collect(), 1000)
            }
        }
    }
}

/// Returns a command on strings or sets that are too large to be handled inline.
fn large_value(random: &mut Random) -> Request {
    let [string, other_string] = [(); 2].map(|()| format!("large:{}", random.below(4)));
    let [set, other_set] = [(); 2].map(|()| format!("set:{}", random.below(4)));
    match random.below(8) {
        0 => Request::command(&["SET", &string, &"x".repeat(random.below(700_000) as usize)]),
        1 => Request::command(&["GET", &string]),
        2 => Request::command(&["COPY", &string, &other_string, "REPLACE"]),
        3 => Request::command(&["BITOP", "NOT", &other_string, &string]),
        4 => Request::command(&["SUNIONSTORE", &other_set, &set]),
        5 => Request::command(&["SORT_RO", &set, "ALPHA", "LIMIT", "0", "1"]),
        6 => Request::command(&["RENAME", &set, &other_set]),
        _ => {
            let members = (0..300).map(|_| format!("{:x>500}", random.below(1500)).into());
            Request::Command(["SADD".into(), set.into()].into_iter().chain(members).collect())
        }
    }
}
