//! Tests of snapshot reads across groups.

use kontiki_commands::{TransferredValue, Values};
use kontiki_values::Kind;

use super::*;

fn integers(numbers: &[i64]) -> Reply {
    Reply::Array(numbers.iter().map(|number| Reply::Integer(*number)).collect())
}

impl Client {
    /// Sends a command such as `MGET`, and refuses the run that it is tried as first.
    fn send_past_run(&mut self, line: &str) {
        self.send(line);
        let (ticket, ..) = self.single_request();
        self.fail(ticket, Failure::Overloaded);
    }

    /// Answers each part of the round with replies, and one version per key.
    fn answer_parts(&mut self, mut respond: impl FnMut(&[Bytes]) -> (Vec<Reply>, i64)) {
        for (ticket, _, parsed) in self.take_requests() {
            let keys: Vec<Bytes> = parsed.keys().into_iter().cloned().collect();
            let (replies, version) = respond(&keys);
            let versions = integers(&vec![version; keys.len()]);
            self.answer(
                ticket,
                match parsed {
                    Parsed::Read(Read::Dated { .. }) => {
                        Reply::Array(vec![Reply::Array(replies), versions])
                    }
                    Parsed::Read(Read::Versions { .. }) => versions,
                    other => panic!("{other:?}"),
                },
            );
        }
    }

    fn answer_values(&mut self, version: i64) {
        self.answer_parts(|keys| {
            let value = |key: &Bytes| Reply::Bulk([b"of ", &key[..]].concat().into());
            (vec![Reply::Array(keys.iter().map(value).collect())], version)
        });
    }
}

#[test]
fn reads_then_validates_each_group() {
    let mut client = plain_client();
    client.send_past_run("MGET a b d a");
    assert_eq!(client.requests.len(), 2, "a and d are in one group");
    client.answer_values(1);
    assert_eq!(client.output(), "", "keys may have changed in between");
    client.answer_values(1);
    assert_eq!(client.output(), "*4\r\n$4\r\nof a\r\n$4\r\nof b\r\n$4\r\nof d\r\n$4\r\nof a\r\n");
}

#[test]
fn single_group_is_validated_too() {
    let mut client = plain_client();
    client.send_past_run("EXISTS a d");
    for output in ["", ":2\r\n"] {
        client.answer_parts(|_| (vec![Reply::Integer(2)], 1));
        assert_eq!(client.output(), output);
    }
}

#[test]
fn repeated_conflicts_fall_back_to_a_coordinator() {
    let mut client = plain_client();
    client.send_past_run("EXISTS a b");

    for version in 0..4 {
        client.answer_parts(|_| (vec![Reply::Integer(1)], version));
        assert_eq!(client.output(), "");
        client.answer_parts(|_| (Vec::new(), version + 1));
    }
    let (_, _, parsed) = client.single_request();
    assert!(matches!(parsed, Parsed::Write(Write::Exec { .. })), "{parsed:?}");
}

#[test]
fn unserved_slot_splits_by_slot() {
    for failure in [Failure::NotHere, Failure::ReplyTooLarge] {
        let mut client = plain_client();
        client.send_past_run("EXISTS a b d");
        let (ticket, ..) = client.take_requests()[0];
        client.fail(ticket, failure);
        let targets: Vec<Target> = client.requests.iter().map(|request| request.to).collect();
        assert_eq!(targets.len(), 3);
        assert!(targets.iter().all(|to| matches!(to, Target::Slot(_))), "{targets:?}");
        for _ in 0..2 {
            client.answer_parts(|_| (vec![Reply::Integer(1)], 1));
        }
        assert_eq!(client.output(), ":3\r\n");
    }
}

#[test]
fn read_only_exec_is_a_snapshot_read() {
    for (version, expected) in [(7, "*3\r\n$1\r\nx\r\n+PONG\r\n:5\r\n"), (8, "*-1\r\n")] {
        let mut client = plain_client();
        client.send("WATCH b");
        let (ticket, ..) = client.single_request();
        client.answer(ticket, integers(&[7]));
        for command in ["MULTI", "GET a", "PING", "LLEN b", "EXEC"] {
            client.send(command);
        }
        client.output();
        for _ in 0..2 {
            client.answer_parts(|keys| {
                let reply = if keys[0] == "a" { bulk("x") } else { Reply::Integer(5) };
                (vec![reply], version)
            });
        }
        assert_eq!(client.output(), expected);
    }
}

#[test]
fn part_failure_fails_the_read() {
    let mut client = plain_client();
    client.send_past_run("MGET a b");
    let requests = client.take_requests();
    client.fail(requests[0].0, Failure::Unavailable);
    assert_eq!(client.output(), format!("-{}\r\n", Failure::Unavailable.line()));
    client.fail(requests[1].0, Failure::Unavailable);
    assert_eq!(client.output(), "");
}

#[test]
fn gateway_executes_on_fetched_values() {
    // `LCS` is quadratic, so this value is too large to process on the gateway.
    let long = "my text".to_owned() + &"x".repeat(5 << 10);
    for (other, expected) in [("my text", Some("$5\r\nmy te\r\n")), (&long, None)] {
        let mut client = plain_client();
        client.send("LCS a b");
        assert_eq!(client.requests.len(), 2);
        client.answer_parts(|keys| {
            let text = if keys[0] == "a" { "my tea" } else { other };
            let encoding = Bytes::copy_from_slice(text.as_bytes());
            let value =
                TransferredValue { kind: Kind::String, encoding, expires: None, version: 1 };
            (vec![Values(vec![Some(value)]).reply()], 1)
        });
        assert_eq!(client.output(), "", "keys may have changed in between");
        let Some(expected) = expected else {
            // A coordinator executes the read instead.
            assert!(matches!(client.single_request().2, Parsed::Write(Write::Exec { .. })));
            continue;
        };
        client.answer_parts(|_| (Vec::new(), 1));
        assert_eq!(client.output(), expected);
    }
}
