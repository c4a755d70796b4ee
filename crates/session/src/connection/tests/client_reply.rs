//! Differential tests of `CLIENT REPLY`, also inside `MULTI`, against Redis 7.4.

use super::redis_parity::{Kontiki, Server, random_below, without_ids};

const COMMANDS: [&str; 21] = [
    "CLIENT REPLY ON",
    "CLIENT REPLY OFF",
    "CLIENT REPLY SKIP",
    "CLIENT REPLY no",
    "ECHO a",
    "NOSUCH",
    "MULTI",
    "EXEC",
    "DISCARD",
    "WATCH k",
    "INCR k",
    "INCR k",
    "GET k",
    "MGET k k",
    "EXISTS k k",
    "TYPE k",
    "TTL k",
    "UNWATCH",
    "CLIENT REPLY",
    "CLIENT nosuch",
    "HELLO",
];

/// The commands whose sequences are tested exhaustively.
const ORDERED: [&str; 8] = [
    "CLIENT REPLY ON",
    "CLIENT REPLY OFF",
    "CLIENT REPLY SKIP",
    "ECHO a",
    "NOSUCH",
    "MULTI",
    "EXEC",
    "INCR k",
];

/// The length of those sequences.
const LENGTH: u32 = 4;

#[test]
fn client_reply_matches_redis() {
    let Some(server) = Server::start() else { return };
    let mut redis = server.connect();
    let mut ours = Kontiki::default();
    let exhaustive = (0..ORDERED.len().pow(LENGTH)).map(|mut number| {
        let mut next = || {
            let command = ORDERED[number % ORDERED.len()];
            number /= ORDERED.len();
            command
        };
        (0..LENGTH).map(|_| next()).collect::<Vec<_>>()
    });
    let mut below = random_below();
    // Start most random sequences inside `MULTI`, which they would otherwise rarely stay in.
    let random = (0..3000).map(|_| {
        let length = 5 + below(10);
        let mut sequence: Vec<&str> =
            (0..length).map(|_| COMMANDS[below(COMMANDS.len())]).collect();
        sequence.insert(0, ["MULTI", "WATCH k", "INCR k"][below(3)]);
        sequence.push("EXEC");
        sequence.push("ECHO b");
        sequence
    });
    let sequences: Vec<Vec<&str>> = exhaustive.chain(random).collect();
    for batch in sequences.chunks(500) {
        let theirs = redis.run_pipelined(batch);
        for (sequence, theirs) in batch.iter().zip(theirs) {
            let ours = ours.run_pipelined(sequence);
            assert_eq!(without_ids(&ours), without_ids(&theirs), "{sequence:?}");
        }
    }
}

#[test]
fn subscriptions_in_transactions_match_redis() {
    const COMMANDS: [&str; 10] = [
        "SUBSCRIBE a b",
        "UNSUBSCRIBE a",
        "UNSUBSCRIBE b c",
        "PSUBSCRIBE p",
        "PUNSUBSCRIBE",
        "SSUBSCRIBE s",
        "SUNSUBSCRIBE",
        "PING",
        "SET k v",
        "CLIENT REPLY OFF",
    ];
    let Some(server) = Server::start() else { return };
    let (mut redis, mut ours, mut below) = (server.connect(), Kontiki::default(), random_below());
    for _ in 0..500 {
        let mut sequence = vec![["HELLO 2", "HELLO 3"][below(2)], "MULTI"];
        sequence.extend([(); 4].map(|()| COMMANDS[below(COMMANDS.len())]));
        sequence.extend([["EXEC", "EXEC", "DISCARD"][below(3)], "PUBSUB NUMSUB a", "PING"]);
        let theirs = redis.run_pipelined(std::slice::from_ref(&sequence)).concat();
        assert_eq!(
            without_ids(&ours.run_pipelined(&sequence)),
            without_ids(&theirs),
            "{sequence:?}"
        );
    }
}
