//! The traffic between nodes that a command causes must not depend on the size of its keys.
//!
//! Five nodes hold four groups. The large keys are in a group of which the coordinator has no replica.

use std::fmt::Write as _;
use std::thread;
use std::time::Instant;

use kontiki_testkit::skip::lacks_loopback_aliases;
use kontiki_types::{SLOTS, Slot};
use serde_json::Value;

use crate::support::{Client, Nodes, await_probe, until};

const NODES: u64 = 5;
const GROUPS: usize = 4;

/// The numbers of elements in each collection. A string has 200 times as many bytes.
const SIZES: [usize; 2] = [2_000, 30_000];

/// The most samples of a request. Retries only add traffic, so the least counts.
const SAMPLES_MAX: usize = 10;

/// The traffic of all nodes.
#[derive(Clone, Copy, Debug)]
struct Traffic {
    bytes: u64,
    frames: u64,
}

/// The traffic of heartbeats and gossip per second, which is subtracted from a sample.
const BACKGROUND: Traffic = Traffic { bytes: 32 << 10, frames: 200 };

/// The limit of a request whose commands move no data between groups. Any of the values exceeds it.
const CONSTANT: Traffic = Traffic { bytes: 16 << 10, frames: 80 };

/// The limit of a request that moves an element between groups, and so searches a tree page by page.
const LOGARITHMIC: Traffic = Traffic { bytes: 48 << 10, frames: 300 };

/// Requests of one or more commands. `@` starts a large key, `&` a small key of the coordinator, and
/// `#` is a number that was not used before. The part before `=>` is not measured.
const IN_PLACE: &[&str] = &[
    "SETBIT @string # 1; GETBIT @string #",
    "SETRANGE @string # x; GETRANGE @string 5 9",
    "APPEND @string x; STRLEN @string",
    "BITFIELD @string INCRBY u8 # 1",
    "BITCOUNT @string",
    "BITPOS @string 1",
    "EXPIRE @string 9#; TTL @string; PERSIST @string",
    "TYPE @string; EXISTS @string &counter; TOUCH @string; OBJECT ENCODING @string",
    "SET @string x NX; MSETNX @string x &counter x",
    "COPY @string @copy REPLACE => DEL @copy &absent",
    "COPY @string @copy REPLACE => SET @copy x XX",
    "COPY @string @copy REPLACE => RENAME @copy @renamed; STRLEN @renamed",
    "COPY @string @copy REPLACE; SET &small x => RENAME &small @copy",
    "HSET @hash # v; HGET @hash #",
    "HINCRBY @hash 1000 1; HMGET @hash 1 1500; HLEN @hash",
    "HEXPIRE @hash 9# FIELDS 1 700; HTTL @hash FIELDS 1 700",
    "HSET @hash # v => HDEL @hash #",
    "HRANDFIELD @hash; HSCAN @hash 0",
    "RPUSH @list #; LPOP @list",
    "LSET @list 1000 #; LINDEX @list 1500; LRANGE @list 900 909",
    "LPOS @list absent",
    "LINSERT @list BEFORE 1900 #; LREM @list 1 #",
    "LMOVE @list @list LEFT RIGHT",
    "SADD @set m#; SISMEMBER @set 1000; SCARD @set",
    "SADD @set m# => SREM @set m#",
    "SPOP @set; SRANDMEMBER @set; SSCAN @set 0",
    "SADD @set m# => SMOVE @set @few m#; SINTERCARD 2 @few @set LIMIT 1",
    "ZADD @zset # m#",
    "ZINCRBY @zset 1 1000; ZSCORE @zset 1500; ZRANK @zset 1200",
    "ZRANGE @zset 900 905 BYSCORE; ZCOUNT @zset 100 1900",
    "ZPOPMIN @zset; ZREMRANGEBYRANK @zset 0 0",
    "ZADD @zset 1000 m# => ZREM @zset m#",
    "GEOADD @zset 13 52 m#; GEOPOS @zset m#",
    "XADD @stream * f v; XLEN @stream; XRANGE @stream 1000 1003",
    "XACK @stream group #-0",
    "XADD @stream * f v => XREADGROUP GROUP group consumer COUNT 1 STREAMS @stream >",
    "XCLAIM @stream group other 0 1000-0; XPENDING @stream group",
    "XAUTOCLAIM @stream group other 0 1000-0 COUNT 1",
    "XADD &stream * f v => XREAD COUNT 1 STREAMS &stream @stream 0 0",
    "XADD @stream * f v => XREADGROUP GROUP group consumer COUNT 1 STREAMS &stream @stream > >",
    "XDEL @stream #-0; XTRIM @stream MINID 2",
];

const ACROSS_GROUPS: &[&str] = &[
    "LMOVE @list &list LEFT RIGHT",
    "SADD @set m# => SMOVE @set &set m#",
    "SADD &set m# => SMOVE &set @set m#",
    "ZMPOP 2 &absent @zset MIN",
];

/// The ways to send a request. All but the first add a command on a key of the coordinator.
#[derive(Clone, Copy, Debug)]
enum Form {
    Alone,
    Pipelined,
    Multi,
    Watched,
    Script,
}

impl Form {
    const ALL: [Self; 5] = [Self::Alone, Self::Pipelined, Self::Multi, Self::Watched, Self::Script];

    /// Returns the inline commands of a request. `watched` is a large key.
    fn lines(self, request: &str, counter: &str, watched: &str) -> Vec<String> {
        let all = format!("INCR {counter}; {request}");
        let lines = match self {
            Self::Alone => request.to_owned(),
            Self::Pipelined => all,
            Self::Multi => format!("MULTI; {all}; EXEC"),
            Self::Watched => format!("WATCH {watched}; MULTI; {all}; EXEC"),
            Self::Script => {
                let call = |command: &str| {
                    format!("redis.call(unpack{{'{}'}})", command.replace(' ', "','"))
                };
                let calls: Vec<_> = all.split("; ").map(call).collect();
                format!("EVAL \"{} return 1\" 1 {counter}", calls.join(" "))
            }
        };
        lines.split("; ").map(str::to_owned).collect()
    }
}

struct Store {
    nodes: Nodes,
    client: Client,
    /// The hash tags of the coordinator's group, and of a group without a replica on its leader.
    near: String,
    far: String,
    last_number: usize,
    /// The traffic at the end of the last sample, if nothing was sent since.
    last_traffic: Option<(Instant, Traffic)>,
}

impl Store {
    fn start() -> Option<Self> {
        let mut nodes = (!lacks_loopback_aliases()).then(Nodes::new)?;
        let settings = ["--groups", "4", "--heartbeat", "500ms", "--election-timeout", "3s"];
        for id in 1..=NODES {
            let mut command = nodes.command_with_memory(id, NODES, "512MiB");
            command.args(settings);
            nodes.spawn(id, command);
        }
        nodes.await_ready();
        // A request is coordinated by its lowest group, or by one that its gateway leads.
        let (gateway, near, far) = until("a leader without a later group", || {
            let health = await_probe(&nodes.http(1), "/health", 200, "");
            let health: Value = serde_json::from_str(&health).ok()?;
            let groups = health["groups"].as_array().filter(|it| it.len() > GROUPS)?;
            (1..=GROUPS).find_map(|near| {
                let leader = groups[near]["leader"].as_u64()?;
                let is_far = |far: &usize| {
                    let replicas = groups[*far]["replicas"].as_array();
                    replicas.is_some_and(|all| all.iter().all(|it| it["node"] != leader))
                };
                Some((leader, near, (near + 1..=GROUPS).find(is_far)?))
            })
        });
        let client = nodes.client(gateway);
        Some(Self {
            nodes,
            client,
            near: tag_in(near),
            far: tag_in(far),
            last_number: 0,
            last_traffic: None,
        })
    }

    fn expand(&self, text: &str, size: usize) -> String {
        let text = text.replace('@', &format!("{}{size}", self.far)).replace('&', &self.near);
        text.replace('#', &self.last_number.to_string())
    }

    /// Creates a key of each type. All entries of the stream are pending.
    fn fill(&mut self, size: usize) {
        let mut lines = vec![format!("SETRANGE @string {} x", 200 * size)];
        for first in (1..=size).step_by(500) {
            let numbers = || first..first + 500;
            let words = |word: fn(usize) -> String| numbers().map(word).collect::<String>();
            lines.extend([
                format!("HSET @hash{}", words(|it| format!(" {it} 1234567890123456"))),
                format!("RPUSH @list{}", words(|it| format!(" {it} 1234567890123456"))),
                format!("SADD @set{}", words(|it| format!(" {it} member:{it}"))),
                format!("ZADD @zset{}", words(|it| format!(" {it} {it}"))),
            ]);
            lines.extend(numbers().map(|it| format!("XADD @stream {it} f v")));
        }
        lines.push("XGROUP CREATE @stream group 0".into());
        lines.push("XREADGROUP GROUP group consumer STREAMS @stream >".into());
        for chunk in lines.chunks(500) {
            self.send(&chunk.iter().map(|line| self.expand(line, size)).collect::<Vec<_>>());
        }
    }

    #[track_caller]
    fn send(&mut self, lines: &[String]) {
        self.last_traffic = None;
        let bytes = lines.join("\r\n") + "\r\n";
        let replies = self.client.try_pipeline(bytes.as_bytes(), lines.len()).expect("replies");
        for (line, reply) in lines.iter().zip(replies) {
            // The errors within a transaction's reply are lines of its text.
            let text = reply.unwrap_or_else(|error| panic!("{line}: {error}")).unwrap_or_default();
            assert!(!text.contains("ERR ") && !text.contains("WRONGTYPE"), "{line}: {text}");
        }
    }

    /// Scrapes the nodes in parallel, so that a sample includes few heartbeats.
    fn traffic(&self) -> (Instant, Traffic) {
        let started = Instant::now();
        let pages = thread::scope(|scope| {
            let scrape =
                |address: String| scope.spawn(move || await_probe(&address, "/metrics", 200, ""));
            let scrapes: Vec<_> = (1..=NODES).map(|id| scrape(self.nodes.http(id))).collect();
            scrapes.into_iter().map(|it| it.join().expect("a page")).collect::<String>()
        });
        let total = |name: &str| -> u64 {
            let values = pages.lines().filter_map(|line| line.strip_prefix(name));
            let values: Vec<u64> = values.map(|it| it.parse().expect("a number")).collect();
            assert_eq!(values.len() as u64, NODES, "{name}");
            values.iter().sum()
        };
        let bytes = total("kontiki_frame_bytes_sent_total ");
        (started, Traffic { bytes, frames: total("kontiki_frames_sent_total ") })
    }

    /// Samples a request until it is within `limit`. Returns the least traffic if it never is.
    fn excess(&mut self, case: &str, size: usize, form: Form, limit: Traffic) -> Option<Traffic> {
        let mut least = Traffic { bytes: u64::MAX, frames: u64::MAX };
        for _ in 0..SAMPLES_MAX {
            self.last_number += 1;
            let case = self.expand(case, size);
            let (setup, request) = case.split_once(" => ").unwrap_or(("", &case));
            if !setup.is_empty() {
                self.send(&Form::Alone.lines(setup, "", ""));
            }
            let (counter, watched) = (self.expand("&counter", size), self.expand("@string", size));
            let (started, before) = self.last_traffic.unwrap_or_else(|| self.traffic());
            self.send(&form.lines(request, &counter, &watched));
            let (ended, after) = *self.last_traffic.insert(self.traffic());
            let millis = (ended - started).as_millis() as u64;
            let net = |sent: u64, per_second: u64| sent.saturating_sub(per_second * millis / 1000);
            least.bytes = least.bytes.min(net(after.bytes - before.bytes, BACKGROUND.bytes));
            least.frames = least.frames.min(net(after.frames - before.frames, BACKGROUND.frames));
            if least.bytes <= limit.bytes && least.frames <= limit.frames {
                return None;
            }
        }
        Some(least)
    }
}

/// Returns a hash tag in a group's initial slots.
fn tag_in(group: usize) -> String {
    let group_of = |tag: &String| {
        1 + usize::from(Slot::of(tag.as_bytes()).get()) * GROUPS / usize::from(SLOTS)
    };
    (0..).map(|number| format!("{{{number}}}")).find(|tag| group_of(tag) == group).expect("a tag")
}

#[test]
#[ignore = "slow"]
fn traffic_depends_on_neither_the_size_nor_the_number_of_keys() {
    let Some(mut store) = Store::start() else { return };
    store.send(&[store.expand("XGROUP CREATE &stream group 0 MKSTREAM", 0)]);
    let mut failures = String::new();
    let mut check = |store: &mut Store, case: &str, size, form, limit| {
        if let Some(least) = store.excess(case, size, form, limit) {
            writeln!(failures, "{case:.80} at size {size}, {form:?}: {least:?}").unwrap();
        }
    };
    for size in SIZES {
        store.fill(size);
        for (cases, limit) in [(IN_PLACE, CONSTANT), (ACROSS_GROUPS, LOGARITHMIC)] {
            for case in cases {
                Form::ALL.into_iter().for_each(|form| check(&mut store, case, size, form, limit));
            }
        }
    }
    // A round trip for each of these keys would take 2,000 frames.
    let each = |word: fn(usize) -> String| (0..1000).map(word).collect::<String>();
    let (pairs, names) = (each(|it| format!(" @{it} {it}")), each(|it| format!(" @{it}")));
    let setup = format!("MSET{pairs}; DEL &ids; SADD &ids{}", each(|it| format!(" {it}")));
    for request in [format!("DEL{names}"), "SORT &ids BY @* GET @*".into()] {
        for form in Form::ALL {
            let limit = Traffic { bytes: 512 << 10, ..LOGARITHMIC };
            check(&mut store, &format!("{setup} => {request}"), 0, form, limit);
        }
    }
    assert!(failures.is_empty(), "too much traffic:\n{failures}");
}
