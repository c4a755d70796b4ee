//! Tests of client-side caching.

use kontiki_kv::ChangedKeys;

use super::redis_parity::{Ours, Server, numbers, without_ids};
use super::*;

const COMMANDS: [&str; 34] = [
    "CLIENT TRACKING ON",
    "CLIENT TRACKING ON",
    "CLIENT TRACKING ON NOLOOP",
    "CLIENT TRACKING ON OPTIN",
    "CLIENT TRACKING ON OPTOUT",
    "CLIENT TRACKING ON OPTIN OPTOUT",
    "CLIENT TRACKING ON PREFIX a",
    "CLIENT TRACKING ON BCAST",
    "CLIENT TRACKING ON BCAST PREFIX a",
    "CLIENT TRACKING ON BCAST PREFIX b",
    "CLIENT TRACKING ON BCAST PREFIX ab PREFIX a",
    "CLIENT TRACKING ON BCAST OPTIN",
    "CLIENT TRACKING ON REDIRECT 0",
    "CLIENT TRACKING ON REDIRECT x",
    "CLIENT TRACKING ON REDIRECT",
    "CLIENT TRACKING OFF",
    "CLIENT TRACKING x",
    "CLIENT CACHING YES",
    "CLIENT CACHING NO",
    "CLIENT CACHING x",
    "CLIENT TRACKINGINFO",
    "CLIENT TRACKINGINFO",
    "CLIENT GETREDIR",
    "GET a",
    "GET a",
    "MGET a b",
    "SET a 1",
    "SET b 1",
    "INCR a",
    "DEL a b",
    "EXPIRE a 100",
    "FLUSHALL",
    "HELLO 3",
    "HELLO 3",
];

/// The prefix of an invalidation push, before its keys.
const CHANGED: &str = ">2\r\n$10\r\ninvalidate\r\n";

/// Removes the invalidations from the output, since Redis sends `BCAST` invalidations at
/// unpredictable points.
fn without_changes(output: &str) -> String {
    let mut parts = output.split(CHANGED);
    let mut rest = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut lines = part.split_inclusive("\r\n");
        let keys: usize = lines
            .next()
            .and_then(|line| line.strip_prefix('*'))
            .map_or(0, |count| count.trim_end().parse().expect("a number"));
        rest.extend(lines.skip(2 * keys));
    }
    rest
}

#[test]
fn tracking_matches_redis() {
    let Some(server) = Server::start() else { return };
    let mut redis = server.connect();
    let mut ours = Ours::default();
    let mut below = numbers();
    let sequences: Vec<Vec<&str>> = (0..4000)
        .map(|_| {
            let first = ["HELLO 3", "CLIENT TRACKING ON", COMMANDS[below(COMMANDS.len())]];
            let (skipped, count) = (below(3), below(14));
            let rest = (0..count).map(|_| COMMANDS[below(COMMANDS.len())]);
            first.into_iter().skip(skipped).chain(rest).collect()
        })
        .collect();
    let mut invalidations = 0;
    for batch in sequences.chunks(500) {
        for (sequence, theirs) in batch.iter().zip(redis.answers(batch)) {
            let outputs =
                [ours.answers_one_by_one(sequence), theirs].map(|output| without_ids(&output));
            invalidations += outputs[0].matches(CHANGED).count();
            let [ours, theirs] = match sequence.iter().any(|command| command.contains("BCAST")) {
                true => outputs.map(|output| without_changes(&output)),
                false => outputs,
            };
            assert_eq!(ours, theirs, "{sequence:?}");
        }
    }
    assert!(invalidations > 100, "{invalidations}");
}

#[test]
fn stale_reply_is_followed_by_invalidation() {
    let mut client = Client::new();
    client.send("HELLO 3");
    client.send("CLIENT TRACKING ON");
    client.send("GET a");
    let changed = ChangedKeys { all: false, keys: vec![(None, "a".into())] };
    client.host.with_tracking(&mut |table| table.touch(changed.clone(), |_| None));
    client.hear();
    client.output();
    let ticket = client.tickets()[0];
    client.answer(ticket, Reply::Integer(1));
    client.hear();
    assert_eq!(client.output(), format!(":1\r\n{CHANGED}*1\r\n$1\r\na\r\n"));
}

#[test]
fn redirected_invalidation_is_a_resp2_message() {
    let mut client = Client::new();
    client.send("SUBSCRIBE __redis__:invalidate");
    client.output();
    let receive = |client: &mut Client, keys, is_redirected| {
        client.connection.hear(&Heard::Changed { keys, is_redirected });
        client.output()
    };
    let header = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    let keys = || Some(vec!["a".into()]);
    assert_eq!(receive(&mut client, keys(), true), format!("{header}*1\r\n$1\r\na\r\n"));
    assert_eq!(receive(&mut client, None, true), format!("{header}$-1\r\n"));
    assert_eq!(receive(&mut client, keys(), false), "");
}
