//! Tests of the memory limits for queued transactions and watched keys.

use std::sync::Arc;

use super::*;

fn limited_client(entry_bytes: usize, budget: &QueueBudget) -> Client {
    let mut client = Client::with_entry_bytes(entry_bytes);
    client.connection = client.connection.with_budget(budget.clone());
    client
}

#[test]
fn oversized_transaction_is_rejected_when_queued() {
    for command in ["SET k", "ECHO", "GET"] {
        let budget = QueueBudget::new(1 << 20);
        let mut client = limited_client(10_000, &budget);
        let command = format!("{command} {}", "v".repeat(1000));
        client.send("MULTI");
        for _ in 0..8 {
            client.send(&command);
        }
        assert_eq!(client.output(), format!("+OK\r\n{}", "+QUEUED\r\n".repeat(8)));
        assert!((8000..20_000).contains(&budget.used()), "{}", budget.used());
        client.send(&command);
        client.send(&command);
        let output = client.output();
        assert!(output.contains("-ERR the transaction needs "), "{output}");
        assert!(output.contains(" more than entry-bytes-max 10000"), "{output}");
        assert_eq!(budget.used(), 0, "an aborted transaction uses no memory");
        client.send(&command);
        client.send("EXEC");
        let line = "-EXECABORT Transaction discarded because of previous errors.\r\n";
        assert_eq!(client.output(), format!("+QUEUED\r\n{line}"));
        assert!(client.requests.is_empty());
        client.send("MULTI");
        client.send("INCR k");
        client.send("EXEC");
        assert_eq!(client.output(), "+OK\r\n+QUEUED\r\n");
        assert_eq!(client.requests.len(), 1);
    }
}

#[test]
fn transactions_share_the_budget() {
    let budget = QueueBudget::new(100_000);
    let mut clients: Vec<Client> = (0..100).map(|_| limited_client(1 << 20, &budget)).collect();
    let value = "v".repeat(2000);
    let mut refused = 0;
    for client in &mut clients {
        client.send("MULTI");
        client.send(&format!("SET k {value}"));
        refused += usize::from(client.output().contains("-TRYAGAIN"));
        assert!(budget.used() <= 100_000);
    }
    assert!((50..80).contains(&refused), "{refused}");
    // Ending a transaction or a connection frees its share.
    clients[0].send("EXEC");
    clients[1].send("DISCARD");
    clients[2].send("RESET");
    clients.drain(3..20);
    let mut late = limited_client(1 << 20, &budget);
    late.send("MULTI");
    for _ in 0..15 {
        late.send(&format!("SET k {value}"));
    }
    assert!(!late.output().contains("-TRYAGAIN"));
    drop((clients, late));
    assert_eq!(budget.used(), 0);
}

#[test]
fn large_local_replies_bypass_the_log() {
    let text = "v".repeat(20_000);
    let echo = format!("ECHO {text}");
    let expected = format!("*3\r\n$20000\r\n{text}\r\n:1\r\n+PONG\r\n");
    let succeeded = Reply::Array(vec![Reply::Ok, Reply::Integer(1), Reply::Ok]);
    let failed = Reply::Error("ERR failed".into());
    for (answer, expected) in [(succeeded, &expected[..]), (failed, "-ERR failed\r\n")] {
        let mut client = Client::new();
        for command in ["MULTI", &echo, "INCR k", "PING", "EXEC"] {
            client.send(command);
        }
        client.output();
        let ticket = client.requests[0].ticket;
        assert!(client.writes()[0].command.len() < 100);
        assert!(!client.send("PING"), "a connection holds the replies of one EXEC");
        client.answer(ticket, answer);
        assert_eq!(client.output(), expected);
        assert!(client.send("PING"));
    }
}

#[test]
fn transaction_of_local_commands_returns_large_replies() {
    let (mut client, text) = (Client::new(), "v".repeat(20_000));
    for command in ["MULTI", &format!("ECHO {text}"), "PUBLISH channel message"] {
        client.send(command);
    }
    client.output();
    client.send("EXEC");
    assert_eq!(client.output(), format!("*2\r\n$20000\r\n{text}\r\n:0\r\n"));
}

#[test]
fn local_commands_execute_only_after_a_commit() {
    let committed = Response::Reply(Reply::Array(vec![Reply::Ok; 4]));
    let failures = [Failure::Unknown, Failure::OutOfMemory].map(Response::Failed);
    for answer in failures.into_iter().chain([Response::Reply(Reply::NilArray), committed]) {
        let has_committed = matches!(answer, Response::Reply(Reply::Array(_)));
        let mut client = Client::new();
        for command in ["MULTI", "CLIENT PAUSE 9 WRITE", "SELECT 2", "HELLO 3", "SET k v", "EXEC"] {
            client.send(command);
        }
        assert!(client.host.pause.get().is_none() && !client.send("PING"));
        let ticket = client.tickets()[0];
        client.connection.answer(ticket, answer, &client.host, &mut client.requests);
        let Description { database, protocol, .. } = *client.connection.description();
        let expected = if has_committed { (true, 2, 3) } else { (false, 0, 2) };
        assert_eq!((client.host.pause.get().is_some(), database, protocol), expected);
        assert_eq!(client.output().contains("*4\r\n+OK\r\n+OK\r\n%"), has_committed);
        assert!(client.send("PING"));
    }
}

#[test]
fn keys_read_before_tracking_began_are_invalidated() {
    let mut client = Client::new();
    for command in ["HELLO 3", "MULTI", "CLIENT TRACKING ON", "GET k", "EXEC"] {
        client.send(command);
    }
    let ticket = client.tickets()[0];
    client.answer(ticket, Reply::Array(vec![Reply::Ok, Reply::Nil]));
    let invalidation = Push::Invalidate { keys: Some(vec!["k".into()]), is_redirected: false };
    assert_eq!(*client.host.pushes.borrow(), [(1, invalidation)]);
}

#[test]
fn replies_of_local_commands_are_bounded() {
    let mut client = Client::with_entry_bytes(1000);
    for command in ["MULTI", "COMMAND", "CLIENT SETNAME late", "SELECT 2", "EXEC"] {
        client.send(command);
    }
    assert!(client.output().ends_with("entry-bytes-max 1000 bytes\r\n+OK\r\n"));
    let description = client.connection.description();
    assert_eq!((description.name.as_str(), description.database), ("", 2));
}

#[test]
fn watched_keys_are_bounded() {
    let budget = QueueBudget::new(20 << 20);
    let mut client = limited_client(1 << 20, &budget);
    let keys = |from: usize| -> Vec<String> {
        (from..from + 50_000).map(|key| format!("{key}")).collect()
    };
    client.send(&format!("WATCH {}", keys(0).join(" ")));
    client.answer(0, Reply::Array(vec![Reply::Integer(1); 50_000]));
    assert_eq!(client.output(), "+OK\r\n");
    assert!(budget.used() > 50_000);
    let long: Vec<String> = (0..20).map(|key| format!("{key}{}", "k".repeat(55_000))).collect();
    client.send(&format!("WATCH {}", long.join(" ")));
    client.answer_last(Reply::Array(vec![Reply::Integer(1); 20]));
    assert!(client.output().contains("entry-bytes-max"));
    client.send("UNWATCH");
    assert_eq!(budget.used(), 0);
}

#[test]
fn queued_commands_release_the_socket_buffer() {
    struct Read {
        _owner: Arc<()>,
    }
    impl AsRef<[u8]> for Read {
        fn as_ref(&self) -> &[u8] {
            b"SETkvECHO"
        }
    }
    let owner = Arc::new(());
    let mut client = Client::new();
    client.send("MULTI");
    let read = Bytes::from_owner(Read { _owner: Arc::clone(&owner) });
    let set = [read.slice(..3), read.slice(3..4), read.slice(4..5)];
    client.connection.command(&set, &client.host, &mut client.requests);
    client.connection.command(
        &[read.slice(5..), read.slice(..4)],
        &client.host,
        &mut client.requests,
    );
    drop((set, read));
    assert_eq!(client.output(), "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    assert_eq!(Arc::strong_count(&owner), 1);
}
