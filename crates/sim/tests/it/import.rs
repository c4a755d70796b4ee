//! Live imports under crashes and slot migrations, with competing writers.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::import::{
    COPYING_PHASE, IMPORT_KEY, ImportAction, ImportCheckpoint, ImportOutcome, ImportState,
    ImportStep, LOADING_LINE,
};
use kontiki_commands::command::{Write, parse_in};
use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_resp::Reply;
use kontiki_routing::{RequestBody, Response, SessionWrite, Target};
use kontiki_shard::Op;
use kontiki_sim::store_cluster::{Call, StoreCluster, StoreConfig};
use kontiki_types::{ClientId, GroupId, NodeId, Seq, Slot};
use kontiki_wal::disk::Crash;

const ROUNDS: u64 = 6;

/// A batch that counts on expired keys and fields, and moves them between groups.
const BATCH: &str = "INCR a; PEXPIREAT a 5; INCR b; PEXPIREAT b 1; RENAME b c; RENAME c b; \
    HINCRBY h n 1; HPEXPIREAT h 5 FIELDS 1 n; RENAME h a2; RENAME a2 h";
const SWAPS: &str = "; SWAPDB 0 1; FLUSHDB; SWAPDB 0 1";

const RIVALS: [&str; 5] = [
    "INCR a; INCR b",
    "MSET a 0 b 0",
    "FLUSHALL",
    "BLPOP x y 0",
    "EVAL return(redis.call('set','b',0)) 1 a",
];

fn split(commands: &str) -> Vec<Vec<Bytes>> {
    let words = |line: &str| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    commands.split_terminator("; ").map(words).collect()
}

struct Importer {
    cluster: StoreCluster,
    state: Option<ImportState>,
    requests: u64,
    phase: &'static str,
}

impl Importer {
    fn any_node(&mut self) -> NodeId {
        let nodes = self.cluster.running();
        *self.cluster.random().pick(&nodes).unwrap()
    }

    /// Returns a request of a new client, as after a restart, so that nothing is deduplicated.
    fn request(&mut self, write: &Write) -> RequestBody {
        self.requests += 1;
        let client = ClientId { connection: self.requests, ..ClientId::default() };
        let nodes = self.cluster.running().into_iter();
        let now = nodes.filter_map(|node| self.cluster.log_time_of(node)).max().unwrap_or_default();
        RequestBody::Write(SessionWrite::new(write, client, Seq(1), Seq(1), write.home_slot(), now))
    }

    /// Repeats a step until it has an outcome. A fault hits its first attempt.
    fn step(&mut self, action: ImportAction, commands: &str) -> ImportOutcome {
        let commands = split(commands).iter().map(|args| parse_in(0, args, 0).unwrap()).collect();
        let expected = self.state.as_ref().map(|state| (state.epoch, state.revision));
        let checkpoint = ImportCheckpoint {
            offset: self.requests,
            phase: self.phase.into(),
            ..ImportCheckpoint::default()
        };
        let write = ImportStep::request(action, expected, checkpoint, commands);
        for attempt in 0..40 {
            let (node, body) = (self.any_node(), self.request(&write));
            let ticket = self.cluster.request_to(self.cluster.target_of(&body), node, body);
            if attempt == 0 {
                self.inject_fault();
            }
            self.cluster.run(Duration::from_millis(500)).unwrap();
            for response in self.cluster.take_responses() {
                if Some(response.ticket) == ticket
                    && let Some(Response::Reply(reply)) = response.answer
                    && let Ok(outcome) = ImportOutcome::from_reply(&reply)
                {
                    return outcome;
                }
            }
        }
        panic!("no outcome of {write:?}");
    }

    fn commit(&mut self, action: ImportAction, commands: &str) {
        let expected = (action != ImportAction::End).then_some(self.requests);
        // A conflict with the step's own checkpoint means that an earlier attempt has committed.
        self.state = match self.step(action, commands) {
            ImportOutcome::Committed(state) | ImportOutcome::Conflict(state) => state,
            outcome => panic!("{commands}: {outcome:?}"),
        };
        assert_eq!(self.state.as_ref().map(|state| state.checkpoint.offset), expected);
    }

    fn inject_fault(&mut self) {
        let (node, random) = (self.any_node(), self.cluster.random());
        let (delay, crash) = (Duration::from_micros(random.below(20_000)), random.below(1 << 32));
        let slot = Slot::of(random.pick(&[&IMPORT_KEY[..], b"a", b"b"]).unwrap());
        let target = GroupId(1 + random.below(3) as u32);
        if random.below(2) == 0 && self.cluster.configuration().is_some() {
            let op = Op::Plan { at: None, parts: vec![([slot].into_iter().collect(), target)] };
            let body =
                self.request(&ownership::encode_command(&kontiki_shard::Call::Decide { op }));
            self.cluster.request_to(Target::Group(CONTROLLER), node, body);
        } else {
            self.cluster.run(delay).unwrap();
            self.cluster.crash(node, Crash::Seed(crash));
            self.cluster.start(node).unwrap();
        }
    }

    /// Sends a Redis client's pipeline, and returns its replies.
    fn call(&mut self, pipeline: &str) -> Vec<Reply> {
        let node = self.any_node();
        let client = self.cluster.client(node);
        assert!(self.cluster.call(client, &Call::of(split(pipeline))));
        let end = self.cluster.now() + Duration::from_secs(30);
        self.cluster.run_until(end, |cluster| cluster.is_idle(client)).unwrap();
        self.cluster.take_completed().remove(0).replies
    }
}

fn import(config: StoreConfig, seed: u64) {
    let mut importer =
        Importer { cluster: StoreCluster::new(config, seed), state: None, requests: 0, phase: "" };
    importer.cluster.run(Duration::from_secs(3)).unwrap();
    for (round, rival) in (0..ROUNDS).zip(RIVALS.iter().cycle()) {
        if round % 5 == 0 {
            importer.commit(ImportAction::Begin, "");
            let outcome = importer.step(ImportAction::Apply, "INCR a; INCR b; LPUSH a x");
            assert!(matches!(outcome, ImportOutcome::Failed(2, _)), "{outcome:?}");
        }
        let swaps = if round == 3 { SWAPS } else { "" };
        importer.commit(ImportAction::Apply, &format!("{BATCH}{swaps}"));
        for reply in importer.call(rival) {
            let is_refused = matches!(&reply, Reply::Error(line) if line.starts_with(b"READONLY"));
            assert!(is_refused, "{rival}: {reply:?}");
        }
        assert_eq!(importer.call("EXISTS a b c h; DBSIZE"), [0, 0].map(Reply::Integer));
    }
    importer.phase = COPYING_PHASE;
    importer.commit(ImportAction::Begin, "");
    for read in ["GET a", "MGET a b", "DBSIZE", "EVAL return(redis.call('get','b')) 1 a"] {
        importer.commit(ImportAction::Apply, "DEL c");
        assert_eq!(importer.call(read), [Reply::Error(LOADING_LINE.into())], "{read}");
    }
    importer.phase = "";
    importer.commit(ImportAction::Begin, "");
    // Reads need a tick for these expiries, although earlier ones are still in the index.
    importer.commit(ImportAction::Apply, "SET c 1 PX 2000; HSETEX h PX 3000 FIELDS 1 f v");
    importer.cluster.run(Duration::from_secs(5)).unwrap();
    assert_eq!(importer.call("EXISTS c h; DBSIZE"), [0, 0].map(Reply::Integer));
    // The expiry index has no row for the deadline of `f`.
    importer.commit(ImportAction::Apply, "HSET h stays v; HSETEX h PX 2000 FIELDS 1 f v");
    importer.cluster.run(Duration::from_secs(3)).unwrap();
    assert_eq!(importer.call("HLEN h"), [Reply::Integer(1)]);
    importer.commit(ImportAction::Apply, "PERSIST a; PERSIST b; HPERSIST h FIELDS 1 n");
    importer.commit(ImportAction::End, "");
    let count = ROUNDS as i64 + 1;
    assert_eq!(importer.call("HINCRBY h n 1; HLEN h"), [count, 2].map(Reply::Integer));
    assert_eq!(importer.call("INCR a; INCR b; INCR c"), [count, count, 1].map(Reply::Integer));
}

#[test]
fn every_batch_applies_exactly_once() {
    crate::each_seed("import", 30, |seed| {
        let sharded = StoreConfig { shards: 3, ..StoreConfig::default() };
        let config = match seed % 3 {
            0 => sharded,
            // The coordinator has to fetch from other nodes.
            1 => StoreConfig { voters: 4, nodes_of_group: 1, ..sharded },
            _ => StoreConfig::default(),
        };
        import(config, seed);
    });
}
