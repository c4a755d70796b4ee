//! Once an administrative command has replied, its change is in effect on every node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kontiki_testkit::skip::lacks_loopback_aliases;

use crate::support::{Client, Cluster, Nodes, temp_dir, until};

const GRANT: [&str; 7] = ["ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all"];
const REVOKE: [&str; 5] = ["ACL", "SETUSER", "ann", "resetkeys", "-@all"];

fn login(mut client: Client) -> Client {
    // A login fails if it reads from a group whose loss is not yet known.
    until("a login", || client.run(&["AUTH", "ann", "pw"]).ok());
    client
}

/// Reads the reply to a command that was sent earlier, which must be a refusal.
#[track_caller]
fn assert_refused(user: &mut Client) {
    let reply = user.try_pipeline(b"", 1).expect("a reply").remove(0);
    assert!(matches!(&reply, Err(error) if error.contains("NOPERM")), "{reply:?}");
}

#[test]
#[ignore = "slow"]
fn revocation_holds_on_a_node_that_stood_still() {
    const REQUESTS: [(&str, usize); 4] = [
        ("GET secret\r\n", 0),
        ("SET secret mine\r\n", 0),
        ("MSET secret mine b 1 c 1\r\n", 0),
        ("MULTI\r\nSET secret mine\r\n", 2),
    ];
    for groups in [1, 3] {
        let (_root, dir) = temp_dir();
        let cluster = Cluster::up(&dir, groups);
        let mut admin = cluster.client(0);
        for ((request, replies), is_frozen) in
            REQUESTS.into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            until("a grant", || admin.run(&GRANT).ok());
            let mut user = login(cluster.client(2));
            let mut request = request;
            if replies > 0 {
                user.try_pipeline(request.as_bytes(), replies).expect("replies");
                request = "EXEC\r\n";
            }
            if is_frozen {
                cluster.freeze(2);
            }
            until("a revocation", || admin.run(&REVOKE).ok());
            until("a write", || admin.run(&["SET", "secret", "new"]).ok());
            user.send(request.as_bytes()).expect("a connection");
            cluster.thaw(2);
            assert_refused(&mut user);
            assert_eq!(admin.text(&["GET", "secret"]), "new");
        }
    }
}

#[test]
#[ignore = "slow"]
fn deletion_closes_connections_although_the_name_is_created_again() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut admin = cluster.client(0);
    admin.text(&GRANT);
    // The first user of a store differs from later ones.
    for _ in 0..2 {
        let (mut reader, mut worker) = (login(cluster.client(2)), login(cluster.client(2)));
        worker.send(b"BLPOP jobs 0\r\n").expect("a connection");
        cluster.freeze(2);
        for command in [&["ACL", "DELUSER", "ann"][..], &GRANT, &["RPUSH", "jobs", "job"]] {
            until("a reply", || admin.run(command).ok());
        }
        reader.send(b"LINDEX jobs 0\r\n").expect("a connection");
        cluster.thaw(2);
        for client in [&mut reader, &mut worker] {
            let reply = client.try_pipeline(b"", 1).map(|mut replies| replies.remove(0));
            assert!(!matches!(reply, Ok(Ok(_))), "{reply:?}");
        }
        assert_eq!(admin.text(&["DEL", "jobs"]), "1");
    }
}

#[test]
#[ignore = "slow"]
fn blocked_client_loses_its_rights_and_leaves_the_job() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut admin = cluster.client(0);
    for (node, request) in
        [(0, "BLPOP jobs 0"), (2, "BLPOP jobs b c 0"), (1, "BLMOVE jobs b LEFT LEFT 0")]
    {
        admin.text(&GRANT);
        let mut user = login(cluster.client(node));
        user.send(format!("{request}\r\n").as_bytes()).expect("a connection");
        let info = || cluster.client(node).text(&["INFO", "clients"]);
        until("a blocked client", || info().contains("blocked_clients:1").then_some(()));
        admin.text(&REVOKE);
        admin.text(&["RPUSH", "jobs", "job"]);
        assert_refused(&mut user);
        assert_eq!(admin.text(&["LPOP", "jobs"]), "job");
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_group_without_a_majority_fails_only_the_change() {
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    (1..=3).for_each(|id| nodes.start(id, 3, &["--groups=3", "--replicas=1"]));
    nodes.await_ready();
    nodes.await_voters(1, |groups| {
        let holds = |id| groups[1..].contains(&vec![id]);
        groups.len() == 4 && (1..=3).all(holds)
    });
    nodes.client(1).text(&GRANT);
    // Whichever node stops, including that of the users' key, the others serve the user.
    for (stopped, other) in [(1, 2), (2, 3), (3, 1)] {
        nodes.process(stopped).signal("STOP");
        let change = ["ACL", "SETUSER", "bob", "on"];
        thread::scope(|scope| {
            let change = scope.spawn(|| nodes.client(other).run(&change));
            let writes = (0..12).map(|number| {
                let client = nodes.client(other);
                scope.spawn(move || {
                    let mut user = login(client);
                    user.run(&["SET", &format!("key:{number}"), "v"]).is_ok()
                })
            });
            let writes: Vec<_> = writes.collect();
            let served =
                writes.into_iter().filter_map(|it| it.join().expect("no panic").then_some(()));
            assert!((1..12).contains(&served.count()));
            assert!(change.join().expect("no panic").is_err());
        });
        nodes.process(stopped).signal("CONT");
        until("a change", || nodes.client(other).run(&change).ok());
    }
}

#[test]
#[ignore = "slow"]
fn data_does_not_change_during_a_pause() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let (mut admin, is_done) = (cluster.client(0), AtomicBool::new(false));
    admin.text(&["SET", "count", "0"]);
    let changes = thread::scope(|scope| {
        for node in 0..6 {
            let (mut writer, is_done) = (cluster.client(node % 3), &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) && writer.run(&["INCR", "count"]).is_ok() {}
            });
        }
        let changes = (0..30).filter(|_| {
            thread::sleep(Duration::from_millis(20));
            admin.text(&["CLIENT", "PAUSE", "10000", "WRITE"]);
            let before = admin.text(&["GET", "count"]);
            thread::sleep(Duration::from_millis(50));
            let after = admin.text(&["GET", "count"]);
            admin.text(&["CLIENT", "UNPAUSE"]);
            before != after
        });
        let changes = changes.count();
        is_done.store(true, Ordering::Relaxed);
        changes
    });
    assert_eq!(changes, 0);
    assert_ne!(admin.text(&["GET", "count"]), "0");
    assert!(admin.run(&["ACL", "LOAD"]).is_err());
}

#[test]
#[ignore = "slow"]
fn pong_follows_the_invalidations_of_acknowledged_writes() {
    let (_root, dir) = temp_dir();
    // Each node lacks some group.
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 5);
    let mut writer = cluster.client(0);
    for node in 0..5 {
        let mut cache = cluster.client(node);
        cache.text(&["HELLO", "3"]);
        cache.text(&["CLIENT", "TRACKING", "ON"]);
        for key in (0..20).map(|number| format!("key:{node}:{number}")) {
            assert_eq!(cache.text(&["EXISTS", &key]), "0");
            writer.text(&["SET", &key, "new"]);
            let mut pushes = vec![cache.text(&["PING"])];
            while pushes.last().is_some_and(|it| it != "PONG") {
                pushes.push(cache.receive());
            }
            assert!(pushes.contains(&format!("invalidate\n{key}")), "node {node}: {pushes:?}");
        }
    }
}
