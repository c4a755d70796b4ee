//! Tests of blocking commands.

use kontiki_commands::command::Write;

use super::*;

/// A request of a blocked connection: a registration, a cancellation or a command.
#[derive(Debug, PartialEq)]
enum Sent {
    Register { is_new: bool, attempts: usize },
    Cancel,
    FinalRead(usize),
    Attempt(String),
}

fn take_requests(client: &mut Client) -> Vec<(u64, Sent)> {
    let classify = |request: Request| {
        let kind = match request.body {
            RequestBody::Read(Read::Wait { attempts, .. }) if attempts.is_empty() => Sent::Cancel,
            RequestBody::Read(Read::Wait { attempts, is_new, .. }) => {
                Sent::Register { is_new, attempts: attempts.len() }
            }
            RequestBody::Read(Read::Ready { attempts, watches: false }) => {
                Sent::FinalRead(attempts.len())
            }
            RequestBody::Read(read) => panic!("{read:?}"),
            RequestBody::Write(write) => {
                let Body::Write(write) = Proposal::decode(&write.proposal).unwrap().body else {
                    panic!("no client sends that")
                };
                let write = Write::decode(&write.command).unwrap();
                let keys: Vec<_> = Parsed::Write(write).keys().into_iter().cloned().collect();
                Sent::Attempt(String::from_utf8_lossy(&keys.concat()).into_owned())
            }
        };
        (request.ticket, kind)
    };
    client.requests.drain(..).map(classify).collect()
}

fn popped(element: &'static str) -> Reply {
    Reply::Array(vec![Reply::Bulk("k".into()), Reply::Bulk(element.into())])
}

const REGISTERED: Reply = Reply::Nil;

#[test]
fn wakeup_triggers_one_attempt_at_a_time() {
    let mut client = Client::new();
    client.send("BLPOP a b 0");
    assert!(!client.send("PING"), "later commands wait");
    assert_eq!(take_requests(&mut client), [(0, Sent::Register { is_new: true, attempts: 2 })]);
    client.answer(0, REGISTERED);
    assert!(take_requests(&mut client).is_empty());
    client.answer(0, Reply::Integer(1));
    // The attempt includes the earlier key, which may have received an element meanwhile.
    assert_eq!(take_requests(&mut client), [(1, Sent::Attempt("ab".into()))]);
    // A duplicate wake-up for the same element.
    client.answer(0, Reply::Integer(0));
    assert!(take_requests(&mut client).is_empty());
    client.answer(1, Reply::NilArray);
    let again = Sent::Register { is_new: false, attempts: 2 };
    assert_eq!(take_requests(&mut client), [(2, again)]);
    client.answer(2, Reply::Integer(0));
    assert_eq!(take_requests(&mut client), [(3, Sent::Attempt("a".into()))]);
    client.answer(3, popped("x"));
    assert_eq!(client.output(), "*2\r\n$1\r\nk\r\n$1\r\nx\r\n");
    assert!(take_requests(&mut client).is_empty() && client.connection.is_idle());
    assert!(client.send("PING"));
}

#[test]
fn timeout_waits_for_attempt_in_flight() {
    let mut client = Client::new();
    client.send("BLPOP k 1");
    take_requests(&mut client);
    client.answer(0, Reply::Integer(0));
    take_requests(&mut client);
    assert!(client.connection.unblock(Reply::NilArray, &client.host, &mut client.requests));
    assert_eq!(client.output(), "");
    client.answer(1, popped("x"));
    assert_eq!(client.output(), "*2\r\n$1\r\nk\r\n$1\r\nx\r\n");
}

#[test]
fn timeout_requires_final_read() {
    let mut client = Client::new();
    client.send("BLPOP k 1");
    take_requests(&mut client);
    client.answer(0, REGISTERED);
    client.connection.unblock(Reply::NilArray, &client.host, &mut client.requests);
    assert_eq!(take_requests(&mut client), [(0, Sent::Cancel), (1, Sent::FinalRead(1))]);
    client.answer(1, Reply::Array(vec![Reply::Integer(0)]));
    assert_eq!(client.output(), "*-1\r\n");
}

/// On a busy queue, every read may find an element that another client then takes.
#[test]
fn timeout_ends_with_one_attempt_on_all_keys() {
    for (command, keys) in [("BLPOP a 1", "a"), ("BLPOP a b 1", "ab")] {
        let mut client = Client::new();
        client.send(command);
        client.answer(0, Reply::Integer(0));
        take_requests(&mut client);
        client.connection.unblock(Reply::NilArray, &client.host, &mut client.requests);
        // This attempt started before the deadline, so an element may have arrived since.
        client.answer(1, Reply::NilArray);
        assert_eq!(take_requests(&mut client), [(2, Sent::FinalRead(keys.len()))]);
        client.answer(2, Reply::Array(vec![Reply::Integer(1); keys.len()]));
        assert_eq!(take_requests(&mut client), [(3, Sent::Attempt(keys.into()))]);
        client.answer(3, Reply::NilArray);
        assert_eq!(client.output(), "*-1\r\n");
        assert!(take_requests(&mut client).is_empty());
    }
}

#[test]
fn disconnect_cancels_registration() {
    let mut client = Client::new();
    client.send("BLPOP k 0");
    client.answer(0, REGISTERED);
    take_requests(&mut client);
    client.connection.cancel_blocking(&mut client.requests);
    assert_eq!(take_requests(&mut client), [(0, Sent::Cancel)]);
}

#[test]
fn blpop_does_not_block_in_multi() {
    let mut client = Client::new();
    client.send("MULTI");
    client.send("BLPOP k 0");
    client.send("EXEC");
    assert_eq!(take_requests(&mut client), [(2, Sent::Attempt("k".into()))]);
}

/// The registration, which would have reported the error, was lost with its leader.
#[test]
fn timeout_does_not_hide_a_wrong_type() {
    for has_waited in [false, true] {
        let mut client = Client::new();
        client.send("BLPOP k 1");
        if has_waited {
            client.answer(0, REGISTERED);
        }
        client.connection.client_unblock(false, &client.host, &mut client.requests);
        let (ticket, sent) = take_requests(&mut client).pop().unwrap();
        assert_eq!(sent, Sent::FinalRead(1));
        client.answer(ticket, Reply::Array(vec![Reply::Integer(-1)]));
        let attempts = take_requests(&mut client);
        assert_eq!(matches!(attempts[..], [(_, Sent::Attempt(_))]), !has_waited, "{attempts:?}");
    }
}
