//! `PUBSUB`, the count of `PUBLISH`, and `CLIENT` commands across nodes.

use crate::support::{Client, Cluster, WireClient, temp_dir, until};

/// Runs a command whose arguments are separated by spaces.
#[track_caller]
fn run(client: &mut Client, line: &str) -> String {
    client.text(&line.split(' ').collect::<Vec<_>>())
}

/// Runs commands in a transaction, and returns the reply of `EXEC`.
fn exec(client: &mut Client, lines: &[&str]) -> String {
    run(client, "MULTI");
    for line in lines {
        assert_eq!(run(client, line), "QUEUED");
    }
    run(client, "EXEC")
}

/// Connects to a node, and returns the client with its id.
fn connect(cluster: &Cluster, node: usize) -> (Client, String) {
    let mut client = cluster.client(node);
    let id = run(&mut client, "CLIENT ID");
    (client, id)
}

fn await_blocked(admin: &mut Client, id: &str) {
    let line = format!("CLIENT LIST ID {id}");
    until("a blocked client", || run(admin, &line).contains(" flags=b ").then_some(()));
}

#[test]
#[ignore = "slow"]
fn plain_clients_see_all_nodes() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    check_confirmed_changes_are_counted(&cluster);
    check_counts_and_kill(&cluster);
    check_unblock_and_pause(&cluster);
    check_denied_commands_stay_local(&cluster);
    check_redirect(&cluster);
}

fn check_confirmed_changes_are_counted(cluster: &Cluster) {
    let (mut publisher, mut subscriber) = (cluster.client(0), cluster.client(1));
    for _ in 0..100 {
        run(&mut subscriber, "SUBSCRIBE race");
        assert_eq!(run(&mut publisher, "PUBLISH race m"), "1");
        assert_eq!(subscriber.receive(), "message\nrace\nm");
        run(&mut subscriber, "UNSUBSCRIBE race");
        assert_eq!(run(&mut publisher, "PUBSUB NUMSUB race"), "race\n0");
    }
    subscriber.send(b"SET k v\r\nSUBSCRIBE a\r\nPING\r\nRESET\r\n").expect("send");
    for reply in ["OK", "subscribe\na\n1", "pong\n", "RESET"] {
        assert_eq!(subscriber.receive(), reply);
    }
    assert_eq!(run(&mut publisher, "PUBSUB CHANNELS"), "");
}

fn check_counts_and_kill(cluster: &Cluster) {
    let mut subscribers = [0, 1, 2].map(|node| connect(cluster, node));
    for (node, (subscriber, _)) in subscribers.iter_mut().enumerate() {
        let own = format!("SUBSCRIBE own{node}");
        for line in ["SUBSCRIBE all", &own, "PSUBSCRIBE a*", "SSUBSCRIBE all"] {
            run(subscriber, line);
        }
    }
    for node in 0..3 {
        let mut client = cluster.client(node);
        for (line, expected) in [
            ("PUBSUB NUMSUB all own1 none", "all\n3\nown1\n1\nnone\n0"),
            ("PUBSUB CHANNELS", "all\nown0\nown1\nown2"),
            ("PUBSUB CHANNELS *[12]", "own1\nown2"),
            ("PUBSUB NUMPAT", "1"),
            ("PUBSUB SHARDCHANNELS", "all"),
            ("PUBSUB SHARDNUMSUB all", "all\n3"),
            ("PUBLISH all m", "6"),
            ("SPUBLISH all m", "3"),
            ("EVAL return(redis.call('PUBLISH','all','m')) 1 k", "6"),
        ] {
            assert_eq!(run(&mut client, line), expected, "{line}");
            assert_eq!(exec(&mut client, &["SET k v", line]), format!("OK\n{expected}"), "{line}");
        }
        let line = "CLIENT LIST TYPE pubsub";
        for list in [run(&mut client, line), exec(&mut client, &[line])] {
            assert_eq!(list.lines().count(), 3, "{list}");
            assert!(subscribers.iter().all(|(_, id)| list.contains(&format!("id={id} "))));
        }
    }

    let nodes = run(&mut cluster.client(0), "CLUSTER NODES");
    let own = nodes.lines().find(|line| line.contains("myself")).expect("the node itself");
    let cluster_port = own.split([' ', '@']).nth(1).expect("an address");
    let mut library = Client::new(cluster_port);
    assert_eq!(run(&mut library, "PUBSUB NUMSUB all"), "all\n1");
    assert_eq!(run(&mut library, "PUBLISH all m"), "2");
    assert_eq!(exec(&mut library, &["SET k v", "PUBLISH all m"]), "OK\n2");
    assert_eq!(run(&mut library, "CLIENT LIST TYPE pubsub").lines().count(), 1);

    let mut admin = cluster.client(0);
    assert_eq!(run(&mut admin, "CLIENT KILL TYPE pubsub"), "3");
    until("no subscribers", || (run(&mut admin, "PUBLISH all m") == "0").then_some(()));
}

fn check_unblock_and_pause(cluster: &Cluster) {
    let (mut admin, (mut client, id)) = (cluster.client(0), connect(cluster, 1));
    assert_eq!(run(&mut admin, &format!("CLIENT UNBLOCK {id}")), "0");
    std::thread::scope(|scope| {
        let pop = scope.spawn(|| client.run(&["BLPOP", "queue", "0"]));
        await_blocked(&mut admin, &id);
        assert_eq!(run(&mut admin, &format!("CLIENT UNBLOCK {id} ERROR")), "1");
        assert!(pop.join().expect("no panic").is_err_and(|line| line.starts_with("UNBLOCKED")));
    });

    run(&mut admin, "CLIENT PAUSE 600000 WRITE");
    client.send(b"SET paused 1\r\n").expect("send");
    await_blocked(&mut admin, &id);
    assert_eq!(run(&mut admin, "EXISTS paused"), "0");
    run(&mut cluster.client(2), "CLIENT UNPAUSE");
    assert_eq!(client.receive(), "OK");

    let lines = ["CLIENT KILL ID 1", "PING", &format!("CLIENT KILL ID {id}")];
    assert_eq!(exec(&mut admin, &lines), "0\nPONG\n1");
    assert!(client.try_receive().is_err());
}

fn check_denied_commands_stay_local(cluster: &Cluster) {
    let (mut admin, mut user) = (cluster.client(0), cluster.client(0));
    let (mut other, id) = connect(cluster, 1);
    run(&mut admin, "ACL SETUSER app on >pw +@all");
    for line in ["AUTH app pw", "MULTI", &format!("CLIENT KILL ID {id}")] {
        run(&mut user, line);
    }
    run(&mut admin, "ACL SETUSER app -client|kill");
    assert!(run(&mut user, "EXEC").starts_with("NOPERM"));
    assert!(user.run(&["CLIENT", "KILL", "ID", &id]).is_err());
    assert_eq!(run(&mut other, "PING"), "PONG");
}

fn check_redirect(cluster: &Cluster) {
    let (mut target, id) = connect(cluster, 1);
    run(&mut target, "SUBSCRIBE __redis__:invalidate");
    let mut reader = WireClient::new(&cluster.nodes[0].resp);
    reader.run("HELLO 3");
    let enable = format!("CLIENT TRACKING ON REDIRECT {id}");
    assert_eq!(reader.run(&enable), ["+OK"]);
    reader.run("GET cached");
    run(&mut cluster.client(2), "SET cached 1");
    assert_eq!(target.receive(), "message\n__redis__:invalidate\ncached");
    drop(target);
    assert_eq!(reader.receive()[1..], ["$tracking-redir-broken", &format!(":{id}")]);
    assert!(reader.run(&enable)[0].ends_with("does not exist"));
}

#[test]
#[ignore = "slow"]
fn failed_nodes_are_left_out() {
    let (_root, dir) = temp_dir();
    let mut cluster = Cluster::up(&dir, 1);
    let mut subscribers = [0, 1, 2].map(|node| cluster.client(node));
    for subscriber in &mut subscribers {
        run(subscriber, "SUBSCRIBE news");
    }
    let mut client = cluster.client(0);
    cluster.freeze(2);
    assert_eq!(run(&mut client, "CLIENT LIST TYPE pubsub").lines().count(), 2);
    assert_eq!(run(&mut client, "PUBLISH news m"), "2");
    let mut late = cluster.client(1);
    run(&mut late, "SUBSCRIBE news");
    cluster.thaw(2);
    assert_eq!(run(&mut cluster.client(2), "PUBSUB NUMSUB news"), "news\n4");

    cluster.kill(2);
    assert_eq!(run(&mut client, "CLIENT LIST TYPE pubsub").lines().count(), 3);
    assert_eq!(run(&mut client, "PUBLISH news m"), "3");
    cluster.restart(2).expect("a restart");
    let count = until("a reply", || {
        let mut client = Client::try_new(&cluster.nodes[2].resp)?;
        client.try_run(&["PUBLISH", "news", "m"]).ok()?.ok()?
    });
    assert_eq!(count, "3");
}
