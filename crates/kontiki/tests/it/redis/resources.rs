//! The memory of client connections, and the settings that describe a node's resources.

use std::thread;

use kontiki_testkit::procfs::peak_rss_bytes;
use kontiki_testkit::resp;
use kontiki_testkit::shape::Shape;
use kontiki_testkit::skip::lacks_procfs;

use crate::support::{Client, Cluster, TIMEOUT, temp_dir, until};

/// Runs `load` against a node with little memory, and checks the growth of its peak resident size.
fn assert_growth_below(mib_max: u64, load: impl FnOnce(&Cluster)) {
    if lacks_procfs() {
        return;
    }
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 1, &[("KONTIKI_MEMORY", "128MiB")]);
    let peak_mib = || peak_rss_bytes(cluster.nodes[0].pid).expect("a running node") >> 20;
    let before = peak_mib();
    load(&cluster);
    let growth = peak_mib().saturating_sub(before);
    assert!(growth < mib_max, "the node grew by {growth} MiB");
}

#[test]
#[ignore = "slow"]
fn pooled_connections_keep_no_large_buffers() {
    assert_growth_below(64, |cluster| {
        let value = "x".repeat(1 << 20);
        let mut pool: Vec<Client> = (0..128).map(|_| cluster.client(0)).collect();
        for client in &mut pool {
            assert!(client.text(&["ECHO", &value]) == value);
        }
    });
}

#[test]
#[ignore = "slow"]
fn concurrent_large_requests_are_throttled() {
    assert_growth_below(192, |cluster| {
        // The node rejects the command, but only once it has received all of it.
        let bytes = 12 << 20;
        let request = format!("*2\r\n$4\r\nTIME\r\n${bytes}\r\n{}\r\n", "x".repeat(bytes));
        thread::scope(|scope| {
            for _ in 0..40 {
                let (mut client, request) = (cluster.connect(0).expect("a client"), &request);
                scope.spawn(move || {
                    client.send_raw(request.as_bytes()).expect("send");
                    assert!(client.read_frame().expect("a reply").is_error());
                });
            }
        });
    });
}

#[test]
#[ignore = "slow"]
fn slow_subscribers_share_a_limit() {
    assert_growth_below(192, |cluster| {
        let mut subscribers: Vec<Client> = (0..40).map(|_| cluster.client(0)).collect();
        for subscriber in &mut subscribers {
            subscriber.text(&["SUBSCRIBE", "news"]);
        }
        let (mut publisher, message) = (cluster.client(0), "x".repeat(100_000));
        for _ in 0..150 {
            publisher.text(&["PUBLISH", "news", &message]);
            assert!(subscribers[0].receive().ends_with(&message), "a reader stays connected");
        }
    });
}

#[test]
fn a_pop_beyond_the_output_limit_loses_nothing() {
    let (_root, dir) = temp_dir();
    let mut program = std::process::Command::new(crate::support::kontiki());
    program.env("KONTIKI_MEMORY", "128MiB");
    // Only one of the nodes has the list's group.
    let cluster = Cluster::with_shape(
        program,
        Shape { replicas: 1, ..Shape::new(2, 2) },
        &dir.join("data"),
        &dir,
    );
    let element = "x".repeat(1 << 20);
    let fill = |client: &mut resp::Client| {
        (0..20).for_each(|_| drop(client.call(&["RPUSH", "a", &element]).expect("a reply")))
    };
    for node in &cluster.nodes {
        let mut client = resp::Client::connect_with(&node.resp, TIMEOUT).expect("connected");
        for request in
            ["LPOP a 20", "LMPOP 2 b a LEFT COUNT 20", "MULTI\r\nDEL b\r\nLPOP a 20\r\nEXEC"]
        {
            fill(&mut client);
            client.send_raw(format!("{request}\r\n").as_bytes()).expect("sent");
            let replies: Vec<_> =
                request.lines().map(|_| client.read_frame().expect("a reply")).collect();
            let reply = &replies[replies.len() - 1];
            let popped = if let [_, popped] = reply.elements() { popped } else { reply };
            assert_eq!(popped.elements().len(), 20, "{request}");
        }
        fill(&mut client);
        let native =
            kontiki_client::blocking::Client::connect([node.grpc.clone()], Default::default());
        let popped = native.expect("connected").command(["LPOP", "a", "20"]).expect("a reply");
        assert!(matches!(popped, kontiki_client::Reply::List(elements) if elements.len() == 20));
    }
}

#[test]
#[ignore = "slow"]
fn unread_replies_share_their_bytes_and_a_limit() {
    assert_growth_below(160, |cluster| {
        let value = "x".repeat(6 << 20);
        cluster.client(0).text(&["SET", "page", &value]);
        let ask = |start: usize| {
            let mut client = cluster.client(0);
            client.send(format!("GETRANGE page {start} -1\r\n").as_bytes()).expect("sent");
            client
        };
        // Equal replies all fit, so one client may wait for another.
        let equal: Vec<Client> = (0..50).map(|_| ask(0)).collect();
        equal.into_iter().rev().for_each(|mut client| assert!(client.receive() == value));
        // Distinct replies wait for room.
        let distinct: Vec<Client> = (0..50).map(ask).collect();
        assert_eq!(cluster.client(0).text(&["STRLEN", "page"]), value.len().to_string());
        assert_eq!(cluster.client(0).text(&["SET", "other", &value[..100_000]]), "OK");
        thread::scope(|scope| {
            for (start, mut client) in distinct.into_iter().enumerate() {
                let expected = &value[start..];
                scope.spawn(move || assert!(client.receive() == expected));
            }
        });
    });
}

#[test]
#[ignore = "slow"]
fn stalled_requests_lose_their_memory_to_other_clients() {
    assert_growth_below(80, |cluster| {
        let value = "x".repeat(20_000);
        let mut stalled: Vec<Client> = (0..400).map(|_| cluster.client(0)).collect();
        for client in &mut stalled {
            client
                .send(format!("*2\r\n$4\r\nECHO\r\n$200000\r\n{value}").as_bytes())
                .expect("sent");
        }
        assert_eq!(cluster.client(0).text(&["PING"]), "PONG");
        assert!(cluster.client(0).text(&["ECHO", &value]) == value);
        until("an eviction", || {
            (cluster.client(0).text(&["CLIENT", "LIST"]).lines().count() < 400).then_some(())
        });
    });
}

#[test]
#[ignore = "slow"]
fn config_get_reports_the_values_in_effect() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 1, &[("KONTIKI_IO_THREADS", "2")]);
    let mut client = cluster.client(0);
    for (name, sent, reported) in [
        ("tcp-keepalive", "60", "60"),
        ("io-threads", "1", "2"),
        ("client-query-buffer-limit", "1gb", "67108864"),
        ("lua-time-limit", "60000", "5000"),
        ("loglevel", "debug", "notice"),
        ("save", "60 1", ""),
    ] {
        assert_eq!(client.text(&["CONFIG", "SET", name, sent]), "OK");
        assert_eq!(client.text(&["CONFIG", "GET", name]), format!("{name}\n{reported}"));
    }
    assert!(client.run(&["CONFIG", "SET", "io-threads", "3"]).is_err());
}
