//! Tests of `CLIENT PAUSE`.

use super::*;

fn pause(client: &mut Client, mode: &str) {
    client.send(&format!("CLIENT PAUSE 100 {mode}"));
    assert_eq!(client.output(), "+OK\r\n");
    let until = kontiki_types::Instant(100_000);
    assert_eq!(client.connection.deadline(), None);
    assert_eq!(client.host.pause.get(), Some(Pause { until, only_writes: mode == "WRITE" }));
}

/// Ends the pause, and ticks the connection.
fn unpause(client: &mut Client) {
    client.host.pause.set(None);
    client.connection.tick(&client.host, &mut client.requests);
}

#[test]
fn write_pause_stalls_writes_and_later_commands() {
    let mut client = Client::new();
    pause(&mut client, "WRITE");
    client.send("GET k");
    client.answer(client.requests[0].ticket, Reply::Nil);
    client.requests.clear();
    client.send("PING");
    client.send("SET k v");
    assert_eq!(client.output(), "$-1\r\n+PONG\r\n");
    assert!(!client.send("PING"), "later commands wait");
    // A tick during the pause changes nothing.
    client.connection.tick(&client.host, &mut client.requests);
    assert!(client.requests.is_empty() && client.connection.is_paused());
    assert_eq!(client.connection.deadline(), Some(kontiki_types::Instant(100_000)));
    unpause(&mut client);
    assert_eq!(client.requests.len(), 1);
    client.answer(client.requests[0].ticket, Reply::Ok);
    assert!(client.send("PING"));
    assert_eq!(client.output(), "+OK\r\n+PONG\r\n");
}

#[test]
fn invalid_commands_are_not_paused() {
    let mut client = Client::new();
    pause(&mut client, "ALL");
    client.send("NOSUCH");
    client.send("GET");
    let output = client.output();
    assert!(output.contains("unknown command") && output.contains("wrong number"), "{output}");
    client.send("CLIENT UNPAUSE");
    assert_eq!(client.output(), "");
    unpause(&mut client);
    assert_eq!(client.output(), "+OK\r\n");
}

#[test]
fn write_pause_stalls_writing_exec() {
    let mut client = Client::new();
    for (command, waits) in [("GET k", false), ("INCR k", true)] {
        client.send("MULTI");
        client.send(command);
        client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
        client.send("EXEC");
        assert_eq!(client.connection.is_paused(), waits, "{command}");
        unpause(&mut client);
        let request = client.requests.pop().expect("an EXEC");
        client.answer(request.ticket, Reply::Array(vec![Reply::Integer(1)]));
        assert_eq!(client.output(), "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    }
}

#[test]
fn blocked_client_pops_nothing_during_pause() {
    let mut client = Client::new();
    client.send("BLPOP k 0");
    let ticket = client.requests.pop().expect("a request").ticket;
    client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
    client.answer(ticket, Reply::Integer(0));
    assert!(client.requests.is_empty());
    assert_eq!(client.connection.deadline(), Some(kontiki_types::Instant(9)));
    unpause(&mut client);
    assert!(matches!(client.requests[..], [Request { body: RequestBody::Write(_), .. }]));
    let popped = vec![Reply::Bulk("k".into()), Reply::Bulk("x".into())];
    client.answer(client.requests[0].ticket, Reply::Array(popped));
    assert_eq!(client.output(), "*2\r\n$1\r\nk\r\n$1\r\nx\r\n");
}

#[test]
fn write_pause_allows_no_writes_scripts() {
    let mut client = Client::new();
    client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
    let eval =
        |text: &'static str| ["EVAL", text, "0"].map(|word| Bytes::from_static(word.as_bytes()));
    let reads = eval("#!lua flags=no-writes\nreturn 1");
    client.connection.command(&reads, &client.host, &mut client.requests);
    assert!(!client.connection.is_paused());
    client.answer(client.requests[0].ticket, Reply::Integer(1));
    client.requests.clear();
    client.connection.command(&eval("return 1"), &client.host, &mut client.requests);
    assert!(client.connection.is_paused() && client.requests.is_empty());
}

#[test]
fn evalsha_resumes_if_script_is_read_only() {
    let sha1 = "a".repeat(40);
    for (text, waits) in [("#!lua flags=no-writes\nreturn 1", false), ("return 1", true)] {
        let mut client = Client::new();
        client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
        client.send(&format!("EVALSHA {sha1} 0"));
        let query = client.requests.pop().expect("a request");
        assert!(matches!(query.body, RequestBody::Read(_)) && client.connection.is_paused());
        client.answer(query.ticket, Reply::Bulk(text.into()));
        assert_eq!(client.connection.is_paused(), waits, "{text}");
        assert_eq!(client.requests.is_empty(), waits);
        unpause(&mut client);
        assert_eq!(client.requests.len(), 1);
        client.answer(client.requests[0].ticket, Reply::Integer(1));
        assert_eq!(client.output(), ":1\r\n");
    }
}
