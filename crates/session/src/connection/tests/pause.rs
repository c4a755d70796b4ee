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
fn go_on(client: &mut Client) {
    client.host.pause.set(None);
    client.connection.tick(&client.host, &mut client.requests);
}

#[test]
fn a_pause_of_writes_holds_up_writes_and_what_follows_them() {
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
    go_on(&mut client);
    assert_eq!(client.requests.len(), 1);
    client.answer(client.requests[0].ticket, Reply::Ok);
    assert!(client.send("PING"));
    assert_eq!(client.output(), "+OK\r\n+PONG\r\n");
}

#[test]
fn a_pause_of_all_commands_lets_errors_through() {
    let mut client = Client::new();
    pause(&mut client, "ALL");
    client.send("NOSUCH");
    client.send("GET");
    let output = client.output();
    assert!(output.contains("unknown command") && output.contains("wrong number"), "{output}");
    client.send("CLIENT UNPAUSE");
    assert_eq!(client.output(), "");
    go_on(&mut client);
    assert_eq!(client.output(), "+OK\r\n");
}

#[test]
fn a_transaction_that_writes_waits_with_its_exec() {
    let mut client = Client::new();
    for (command, waits) in [("GET k", false), ("INCR k", true)] {
        client.send("MULTI");
        client.send(command);
        client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
        client.send("EXEC");
        assert_eq!(client.connection.is_paused(), waits, "{command}");
        go_on(&mut client);
        let request = client.requests.pop().expect("an EXEC");
        client.answer(request.ticket, Reply::Array(vec![Reply::Integer(1)]));
        assert_eq!(client.output(), "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    }
}

#[test]
fn a_client_that_waits_for_keys_takes_nothing_during_a_pause() {
    let mut client = Client::new();
    client.send("BLPOP k 0");
    let ticket = client.requests.pop().expect("a request").ticket;
    client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
    client.answer(ticket, Reply::Integer(0));
    assert!(client.requests.is_empty());
    assert_eq!(client.connection.deadline(), Some(kontiki_types::Instant(9)));
    go_on(&mut client);
    assert!(matches!(client.requests[..], [Request { ask: Ask::Write(_), .. }]));
    let popped = vec![Reply::Bulk("k".into()), Reply::Bulk("x".into())];
    client.answer(client.requests[0].ticket, Reply::Array(popped));
    assert_eq!(client.output(), "*2\r\n$1\r\nk\r\n$1\r\nx\r\n");
}

#[test]
fn a_pause_of_writes_lets_scripts_through_that_say_that_they_only_read() {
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
fn a_call_by_name_waits_until_its_script_is_known_to_only_read() {
    let sum = "a".repeat(40);
    for (text, waits) in [("#!lua flags=no-writes\nreturn 1", false), ("return 1", true)] {
        let mut client = Client::new();
        client.host.pause.set(Some(Pause { until: kontiki_types::Instant(9), only_writes: true }));
        client.send(&format!("EVALSHA {sum} 0"));
        let question = client.requests.pop().expect("a request");
        assert!(matches!(question.ask, Ask::Read(_)) && client.connection.is_paused());
        client.answer(question.ticket, Reply::Bulk(text.into()));
        assert_eq!(client.connection.is_paused(), waits, "{text}");
        assert_eq!(client.requests.is_empty(), waits);
        go_on(&mut client);
        assert_eq!(client.requests.len(), 1);
        client.answer(client.requests[0].ticket, Reply::Integer(1));
        assert_eq!(client.output(), ":1\r\n");
    }
}
