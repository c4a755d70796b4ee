//! Tests of the order of pipelined reads of one key.

use super::*;

#[test]
fn read_that_overtakes_is_sent_again() {
    let mut client = plain_client();
    client.send("GET a");
    client.send("GET a");
    let requests = client.take_requests();
    // The first read waits for a lock, so it returns a later state than the second.
    client.answer(requests[1].0, bulk("1"));
    client.answer(requests[0].0, bulk("2"));
    assert_eq!(client.output(), "$1\r\n2\r\n");
    let (ticket, ..) = client.single_request();
    client.answer(ticket, bulk("3"));
    assert_eq!(client.output(), "$1\r\n3\r\n");
}

#[test]
fn reads_of_other_keys_may_overtake() {
    let mut client = plain_client();
    client.send("GET a");
    client.send("GET b");
    let requests = client.take_requests();
    client.answer(requests[1].0, bulk("1"));
    client.answer(requests[0].0, bulk("2"));
    assert_eq!(client.output(), "$1\r\n2\r\n$1\r\n1\r\n");
}

#[test]
fn read_waits_for_a_snapshot_read_of_its_key() {
    let mut client = plain_client();
    client.send("MGET a b");
    client.take_requests();
    client.send("GET a");
    assert!(client.requests.is_empty());
}

/// Otherwise it could return the version from before a write that the read has seen.
#[test]
fn watch_waits_for_earlier_reads_of_its_keys() {
    for (read, watch) in [("GET a", "WATCH a"), ("GET a", "WATCH a b"), ("MGET a b", "WATCH a")] {
        let mut client = plain_client();
        client.send(read);
        client.take_requests();
        client.send(watch);
        assert!(client.requests.is_empty(), "{watch} overtakes {read}");
    }
    let mut client = plain_client();
    client.send("GET a");
    client.send("WATCH b");
    assert_eq!(client.take_requests().len(), 2);
}

#[test]
fn watch_waits_for_an_exec_that_has_watched_its_key() {
    let mut client = plain_client();
    client.send("WATCH a");
    let (ticket, ..) = client.single_request();
    client.answer(ticket, Reply::Array(vec![Reply::Integer(1)]));
    ["MULTI", "GET b", "EXEC"].iter().for_each(|command| assert!(client.send(command)));
    client.take_requests();
    client.send("WATCH a");
    assert!(client.requests.is_empty());
}
