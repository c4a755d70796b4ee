//! Clients that disconnect or half-close, and the idle timeout.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Command, Stdio};

use kontiki_testkit::skip::skipped;

use crate::support::{Client, Cluster, TIMEOUT, run, temp_dir, until};

fn await_blocked(client: &mut Client, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    until(&line, || client.text(&["INFO", "clients"]).contains(&line).then_some(()));
}

/// Returns about `bytes` bytes of inline `PING`s.
fn pings(bytes: usize) -> Vec<u8> {
    b"PING\r\n".repeat(bytes / 6)
}

#[test]
#[ignore = "slow"]
fn disconnected_blocked_client_consumes_nothing() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let mut client = cluster.client(0);
    client.text(&["XGROUP", "CREATE", "stream", "g", "$", "MKSTREAM"]);
    for command in [
        "BLPOP list 0",
        "BRPOP other list 0",
        "BLMOVE list other LEFT LEFT 0",
        "BLMPOP 0 1 list LEFT",
        "BZPOPMIN zset 0",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS stream >",
    ] {
        let mut departing = cluster.client(0);
        departing.send(format!("{command}\r\n").as_bytes()).expect("sent");
        await_blocked(&mut client, 1);
        departing.send(&pings(1 << 20)).expect("sent");
        drop(departing);
        await_blocked(&mut client, 0);
    }
    client.text(&["RPUSH", "list", "job"]);
    client.text(&["ZADD", "zset", "1", "job"]);
    assert_eq!(client.text(&["EXISTS", "list", "zset"]), "2");
}

#[test]
#[ignore = "slow"]
fn input_overflow_unblocks_without_losing_commands() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 1, &[("KONTIKI_MEMORY", "64MiB")]);
    let mut client = cluster.client(0);
    let filler = format!("EXISTS {}\r\n", "k".repeat(32 << 10));
    client.send(format!("BLPOP list 0\r\n{}", filler.repeat(320)).as_bytes()).expect("sent");
    let error = client.run(&["ECHO", "last"]).expect_err("the reply to BLPOP");
    assert!(error.starts_with("UNBLOCKED too much input"), "{error}");
    (0..320).for_each(|_| assert_eq!(client.receive(), "0"));
    assert_eq!(client.receive(), "last");
}

#[test]
#[ignore = "slow"]
fn detects_disconnect_on_tls_cluster_port() {
    let (_root, dir) = temp_dir();
    let [certificate, key] =
        ["node.pem", "node.key"].map(|name| dir.join(name).display().to_string());
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(' '));
    openssl.args(["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]);
    openssl.args(["-addext", "basicConstraints=CA:FALSE"]);
    if !run(openssl.args(["-out", &certificate, "-keyout", &key]))
        .is_some_and(|(success, _)| success)
    {
        return skipped("openssl cannot make a certificate");
    }
    let settings = [
        ("KONTIKI_TLS_LISTEN", "127.0.0.1:0"),
        ("KONTIKI_TLS_LISTEN_CLUSTER", "127.0.0.1:0"),
        ("KONTIKI_TLS_CERTIFICATE", &certificate),
        ("KONTIKI_TLS_AUTHORITY", &certificate),
        ("KONTIKI_TLS_KEY", &key),
    ];
    let cluster = Cluster::with_settings(1, &dir, 1, &settings);
    let mut client = cluster.client(0);
    let shards = client.text(&["CLUSTER", "SHARDS"]);
    let port = shards.lines().skip_while(|line| *line != "tls-port").nth(1).expect("a TLS port");
    assert!(!client.text(&["CONFIG", "GET", "tls-port"]).ends_with(port));

    let mut command = Command::new("openssl");
    command.args(["s_client", "-quiet", "-connect", &format!("127.0.0.1:{port}")]);
    let mut departing =
        command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().expect("spawn the process");
    let input = departing.stdin.as_mut().expect("piped");
    input.write_all(b"BLPOP list 0\r\n").expect("sent");
    await_blocked(&mut client, 1);
    input.write_all(&pings(1 << 20)).expect("sent");
    departing.kill().expect("a child process");
    departing.wait().expect("a child process");
    await_blocked(&mut client, 0);
}

#[test]
#[ignore = "slow"]
fn timeout_closes_only_idle_clients() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 1, &[("KONTIKI_TIMEOUT", "10m")]);
    let [mut subscriber, mut blocked, mut monitor, mut idle] =
        [0; 4].map(|node| cluster.client(node));
    subscriber.text(&["SUBSCRIBE", "channel"]);
    blocked.send(b"BLPOP list 0\r\n").expect("sent");
    await_blocked(&mut idle, 1);
    monitor.text(&["MONITOR"]);
    assert_eq!(idle.text(&["CONFIG", "GET", "timeout"]), "timeout\n600");
    assert!(idle.run(&["CONFIG", "SET", "timeout", "-1"]).is_err());
    cluster.client(0).text(&["CONFIG", "SET", "timeout", "1"]);
    let closed = idle.try_receive().expect_err("it is closed");
    assert_eq!(closed.kind(), std::io::ErrorKind::UnexpectedEof);

    // The other clients have been idle for longer, and must still be connected.
    cluster.client(0).text(&["RPUSH", "list", "job"]);
    assert_eq!(blocked.receive(), "list\njob");
    assert_eq!(subscriber.text(&["PING", "here"]), "pong\nhere");
    while !monitor.receive().contains("RPUSH") {}
}

#[test]
#[ignore = "slow"]
fn commands_before_the_end_of_input_execute() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let half_close = |commands: &str| {
        let mut stream = TcpStream::connect(&*cluster.nodes[0].resp).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
        stream.write_all(commands.as_bytes()).expect("sent");
        stream.shutdown(Shutdown::Write).expect("an open connection");
        let mut replies = String::new();
        stream.read_to_string(&mut replies).expect("the replies");
        replies.replace("\r\n", " ")
    };
    assert_eq!(half_close("MSET a 1 b 2\r\nGET a\r\nGET incompl"), "+OK $1 1 ");
    // Only the second pop blocks, which cancels it and all that follows.
    let pops = "RPUSH l x\r\nBLPOP l 0\r\nBLPOP l 0\r\nDEL a\r\n";
    assert_eq!(half_close(pops), ":1 *2 $1 l $1 x ");
    assert_eq!(half_close("RPUSH l y\r\nEXISTS a l\r\n"), ":1 :2 ");

    // The replies to the first commands find the socket closed.
    let commands = "MSET a 1 b 2\r\nMGET a b\r\n".repeat(3) + "SET last 1\r\n";
    cluster.client(0).send(commands.as_bytes()).expect("sent");
    until("the last command", || cluster.client(0).run(&["GET", "last"]).expect("no error"));
}

#[test]
#[ignore = "slow"]
fn info_counts_the_distinct_keys_of_blocked_clients() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let mut client = cluster.client(0);
    let _blocked = ["BLPOP a b 0", "BLMOVE b target LEFT LEFT 0", "BZPOPMIN c 0"].map(|command| {
        let mut blocked = cluster.client(0);
        blocked.send(format!("{command}\r\n").as_bytes()).expect("sent");
        blocked
    });
    await_blocked(&mut client, 3);
    assert!(client.text(&["INFO", "clients"]).contains("total_blocking_keys:3\r"));
    client.text(&["RPUSH", "a", "element"]);
    await_blocked(&mut client, 2);
    assert!(client.text(&["INFO", "clients"]).contains("total_blocking_keys:2\r"));
}
