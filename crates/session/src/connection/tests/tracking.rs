//! Tests of client-side caching.

use kontiki_kv::ChangedKeys;

use super::redis_parity::{Kontiki, Server, random_below, without_ids};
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
    // Redis replies to a synchronous flush only after its invalidation.
    "FLUSHALL ASYNC",
    "HELLO 3",
    "HELLO 3",
];

/// The prefix of an invalidation push, before its keys.
const INVALIDATE: &str = ">2\r\n$10\r\ninvalidate\r\n";

/// Removes the invalidations from the output, since Redis sends `BCAST` invalidations at
/// unpredictable points.
fn without_invalidations(output: &str) -> String {
    let mut parts = output.split(INVALIDATE);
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
    let mut ours = Kontiki::default();
    let mut below = random_below();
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
        for (sequence, theirs) in batch.iter().zip(redis.run_pipelined(batch)) {
            let outputs =
                [ours.run_unpipelined(sequence), theirs].map(|output| without_ids(&output));
            invalidations += outputs[0].matches(INVALIDATE).count();
            let [ours, theirs] = match sequence.iter().any(|command| command.contains("BCAST")) {
                true => outputs.map(|output| without_invalidations(&output)),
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
    client.host.with_tracking(&mut |table| table.invalidate_changed(changed.clone(), |_| None));
    client.deliver_pushes();
    client.output();
    let ticket = client.tickets()[0];
    client.answer(ticket, Reply::Integer(1));
    client.deliver_pushes();
    assert_eq!(client.output(), format!(":1\r\n{INVALIDATE}*1\r\n$1\r\na\r\n"));
}

#[test]
fn redirected_invalidation_is_a_resp2_message() {
    let mut client = Client::new();
    client.send("SUBSCRIBE __redis__:invalidate");
    client.output();
    let receive = |client: &mut Client, keys, is_redirected| {
        client.connection.write_push(&Push::Invalidate { keys, is_redirected });
        client.output()
    };
    let header = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    let keys = || Some(vec!["a".into()]);
    assert_eq!(receive(&mut client, keys(), true), format!("{header}*1\r\n$1\r\na\r\n"));
    assert_eq!(receive(&mut client, None, true), format!("{header}$-1\r\n"));
    assert_eq!(receive(&mut client, keys(), false), "");
}
