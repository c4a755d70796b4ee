//! Background traffic, which moves the checked workloads onto other code paths: off the event loop,
//! behind offloaded work, and beside expiry and blocked clients. Its own replies are not checked.

use std::time::Duration;

use kontiki_sim::history::Request;
use kontiki_sim::random::Random;
use tokio::time::{sleep, timeout};

use super::connection::ClientContext;

/// The keys that clients block on.
pub(super) const QUEUES: [&str; 3] = ["queue:0", "queue:1", "queue:2"];

const SPIN: &str =
    "for i = 1, tonumber(ARGV[1]) do end if KEYS[1] then redis.call('INCR', KEYS[1]) end";
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The behaviour of one client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Scans,
    SlowScripts,
    BlockingPops,
    /// Sends requests, and disconnects without reading the replies.
    Departures,
    Pushes,
    LargeValues,
    Expiry,
}

impl Traffic {
    /// The clients that write no key.
    pub(super) const READERS: [Self; 6] = [
        Self::Scans,
        Self::Scans,
        Self::Scans,
        Self::SlowScripts,
        Self::BlockingPops,
        Self::Departures,
    ];
    pub(super) const WRITERS: [Self; 3] = [Self::Pushes, Self::LargeValues, Self::Expiry];

    /// Runs until the workload is stopped.
    pub(super) async fn run(self, context: ClientContext, mut random: Random) {
        while let Some(mut connection) = context.connect(&mut random).await {
            for _ in 0..random.between(1, 200) {
                let (requests, pause_ms) = self.next(&mut random);
                let call = async {
                    connection.send(&requests).await.filter(|()| self != Self::Departures)?;
                    for request in &requests {
                        connection.read_response(request).await?;
                    }
                    Some(())
                };
                let is_complete = timeout(REPLY_TIMEOUT, call).await == Ok(Some(()));
                sleep(random.time(Duration::ZERO, Duration::from_millis(pause_ms))).await;
                if !is_complete || context.is_stopped() {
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
            Self::Scans => (one(&["SCAN", "0"]), 2),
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
