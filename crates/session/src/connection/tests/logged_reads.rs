//! Tests of logged reads, which follow unanswered writes.

use super::*;

/// A logged write and its predecessor.
type Logged = (Write, Option<Seq>);

/// Returns the ticket of each request, with its log entry if it has one.
fn take_requests(client: &mut Client) -> Vec<(u64, Option<Logged>)> {
    let request = |request: Request| {
        let logged = match request.ask {
            Ask::Read(_) => None,
            Ask::Write(write) => match Proposal::decode(&write.proposal).expect("well-formed").body
            {
                Body::Write(write) => {
                    Some((Write::decode(&write.command).expect("well-formed"), write.after))
                }
                other => panic!("no client sends {other:?}"),
            },
        };
        (request.ticket, logged)
    };
    client.requests.drain(..).map(request).collect()
}

fn read(key: &str) -> Write {
    let read = Get { key: Bytes::copy_from_slice(key.as_bytes()) };
    Write::Exec { watched: Vec::new(), commands: vec![read.into()] }
}

fn exec_reply(reply: Reply) -> Reply {
    Reply::Array(vec![reply])
}

#[test]
fn read_after_write_is_logged() {
    let mut client = Client::new();
    for command in ["SET k 1", "GET k", "SET k 2", "GET other", "GET k"] {
        assert!(client.send(command));
    }
    let asked = take_requests(&mut client);
    let after: Vec<_> =
        asked.iter().map(|(_, logged)| logged.as_ref().map(|(_, after)| *after)).collect();
    assert_eq!(
        after,
        [Some(None), Some(Some(Seq(1))), Some(Some(Seq(2))), None, Some(Some(Seq(3)))]
    );
    assert_eq!(asked[1].1.as_ref().map(|(write, _)| write), Some(&read("k")));
    let bulk = |text: &str| Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()));
    let answers = [Reply::Ok, exec_reply(bulk("1")), Reply::Ok, Reply::Nil, exec_reply(bulk("2"))];
    for (ticket, answer) in answers.into_iter().enumerate().rev() {
        client.answer(ticket as u64, answer);
    }
    assert_eq!(client.output(), "+OK\r\n$1\r\n1\r\n+OK\r\n$-1\r\n$1\r\n2\r\n");
    client.send("GET k");
    assert!(
        matches!(self::take_requests(&mut client)[..], [(5, None)]),
        "there is nothing to wait for"
    );
}

#[test]
fn large_replies_disable_logged_reads() {
    let mut client = Client::new();
    client.send("SET k 1");
    client.send("GET k");
    client.answer(0, Reply::Ok);
    client.answer(1, exec_reply(Reply::Bulk(vec![b'v'; 100_000].into())));
    client.requests.clear();
    client.send("SET k 2");
    client.send("GET k");
    assert!(!client.send("GET other"), "nothing may overtake the held command");
    assert_eq!(take_requests(&mut client).len(), 1);
    client.answer(2, Reply::Ok);
    assert!(matches!(take_requests(&mut client)[..], [(3, None)]));
    client.answer(3, Reply::Nil);
    // The reply was small, so one read may be logged again.
    for command in ["SET k 3", "GET k", "GET k"] {
        client.send(command);
    }
    assert!(matches!(take_requests(&mut client)[..], [(4, Some(_)), (5, Some(_))]));
    assert!(!client.send("PING"));
}

#[test]
fn logged_reads_have_an_initial_limit() {
    let mut client = Client::new();
    client.send("SET k 1");
    let mut sent = 0;
    while client.send("GET k") {
        sent += 1;
    }
    // The last read is held back.
    assert_eq!((sent, take_requests(&mut client).len()), (17, 17));
}

#[test]
fn rejected_logged_read_falls_back() {
    for failure in [Failure::StorageFull, Failure::Overloaded] {
        let mut client = Client::new();
        client.send("SET k 1");
        client.send("GET k");
        client.requests.clear();
        for ticket in 0..2 {
            let answer = Answer::Failed(failure);
            client.connection.answer(ticket, answer, &client.host, &mut client.requests);
        }
        assert!(matches!(take_requests(&mut client)[..], [(1, None)]));
        client.send("SET other 2");
        assert_eq!(client.writes()[0].low, Seq(2), "no later write may overtake the read");
        client.answer(1, Reply::Nil);
        client.answer(2, Reply::Ok);
        assert_eq!(client.output(), format!("-{}\r\n$-1\r\n+OK\r\n", failure.line()));
        client.send("SET k 3");
        assert_eq!(client.writes()[0].low, Seq(4));
    }
    let mut client = Client::new();
    client.send("SET k 1");
    client.send("GET k");
    for ticket in 0..2 {
        let answer = Answer::Failed(Failure::Unknown);
        client.connection.answer(ticket, answer, &client.host, &mut client.requests);
    }
    let output = client.output();
    assert!(output.starts_with("-UNKNOWN"), "{output}");
    assert!(output.contains("\n-CLUSTERDOWN"), "a read has no effect: {output}");
}
