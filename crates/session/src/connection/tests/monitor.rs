//! Tests of `MONITOR`.

use super::*;

/// Returns the `MONITOR` lines since the last call.
fn monitor_lines(client: &Client) -> Vec<String> {
    client.host.monitor_lines.as_ref().expect("a monitor").take()
}

fn monitored() -> Client {
    Client::with(FakeHost { monitor_lines: Some(RefCell::default()), ..FakeHost::default() })
}

#[test]
fn monitor_format_matches_redis() {
    let mut client = monitored();
    for command in [
        "PING \t\"\\\u{7}\u{e9}",
        "SELECT 3",
        "AUTH default password",
        "HELLO 2 AUTH default password SETNAME n",
        "CLIENT ID",
        // Neither rejected commands nor admin commands are reported.
        "GET",
        "NOSUCH",
        "CLIENT LIST",
        "CONFIG GET save",
    ] {
        client.send(command);
    }
    let expected = [
        r#"0 "PING" "\t\"\\\a\xc3\xa9""#,
        r#"3 "SELECT" "3""#,
        r#"3 "AUTH" "(redacted)" "(redacted)""#,
        r#"3 "HELLO" "2" "AUTH" "(redacted)" "(redacted)" "SETNAME" "n""#,
        r#"3 "CLIENT" "ID""#,
    ];
    assert_eq!(monitor_lines(&client), expected);
}

#[test]
fn transaction_is_reported_after_exec() {
    let mut client = monitored();
    for (reply, expected) in [
        (Reply::Array(vec![Reply::Ok]), &[r#"0 "SET" "k" "v""#, r#"0 "EXEC""#][..]),
        (Reply::NilArray, &[r#"0 "EXEC""#]),
    ] {
        client.send("MULTI");
        client.send("SET k v");
        client.send("EXEC");
        assert_eq!(monitor_lines(&client), [r#"0 "MULTI""#]);
        let request = client.requests.pop().expect("an EXEC");
        client.answer(request.ticket, reply);
        assert_eq!(monitor_lines(&client), expected);
    }
}

#[test]
fn monitor_cannot_access_keys() {
    let mut client = Client::new();
    client.send("MONITOR");
    client.send("MONITOR");
    client.send("GET k");
    client.send("RESET");
    client.send("GET k");
    let refusal = "-ERR Replica can't interact with the keyspace\r\n";
    assert_eq!(client.output(), format!("+OK\r\n{refusal}+RESET\r\n"));
    assert_eq!(client.requests.len(), 1);
}
