//! A connection's pipelined commands take effect in order, and each meets limits on its own.

use std::thread;

use kontiki_testkit::resp;

use crate::support::{Client, Cluster, temp_dir, until};

/// Pipelines the commands, and returns each reply: its text, `nil`, or an error's code.
fn pipeline(client: &mut Client, commands: &str) -> Vec<String> {
    let mut bytes = Vec::new();
    for command in commands.split("; ") {
        let args: Vec<_> = command.split(' ').map(|arg| arg.replace('~', " ")).collect();
        resp::encode(&args, &mut bytes);
    }
    let replies = client.try_pipeline(&bytes, commands.split("; ").count()).expect("replies");
    let text = |reply: Result<Option<String>, String>| match reply {
        Ok(value) => value.unwrap_or_else(|| "nil".to_owned()),
        Err(error) => error.split(' ').next().expect("a code").to_owned(),
    };
    replies.into_iter().map(text).collect()
}

/// With three groups, `b`, `c` and `a` are in different ones.
fn check_order(groups: u32) {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, groups);
    thread::scope(|scope| {
        for node in 0..3 {
            let (mut writer, mut reader) = (cluster.client(node), cluster.client(node));
            let writes = scope.spawn(move || {
                (0..30).for_each(|_| drop(pipeline(&mut writer, "INCR a; INCR b; INCR c")));
            });
            scope.spawn(move || {
                while !writes.is_finished() {
                    let counts = pipeline(&mut reader, "GET c; GET b; GET a");
                    assert!(counts.is_sorted_by_key(|it| it.parse::<u32>().ok()), "{counts:?}");
                }
            });
        }
    });
    let mut client = cluster.client(0);
    assert_eq!(pipeline(&mut client, "GET a; GET b; GET c"), ["90"; 3]);

    // A slow script on an undeclared key, an error, a large value and a missing script.
    let slow = "EVAL for~i=1,3e6~do~end~return~redis.call('INCR','a') 1 b";
    let missing = format!("EVALSHA {} 1 c", "0".repeat(40));
    let commands =
        format!("INCR a; {slow}; LPOP c; SETRANGE b 999999 x; GETDEL b; {missing}; INCR a");
    let mut replies = pipeline(&mut client, &commands);
    assert_eq!(replies.remove(4).len(), 1_000_000);
    assert_eq!(replies, ["91", "92", "WRONGTYPE", "1000000", "NOSCRIPT", "93"]);

    // Logged and unlogged messages keep their order.
    let mut subscriber = cluster.client(1);
    subscriber.text(&["SUBSCRIBE", "news"]);
    let publish =
        |n| format!("{} key{n}; PUBLISH news {n}", if n % 30 < 5 { "INCR" } else { "GET" });
    let replies = pipeline(&mut client, &(0..90).map(publish).collect::<Vec<_>>().join("; "));
    for (n, pair) in replies.chunks(2).enumerate() {
        assert_eq!(pair[1], "1");
        assert_eq!(subscriber.receive().lines().last(), Some(&*n.to_string()));
    }

    client.text(&["CONFIG", "SET", "maxmemory", "1"]);
    for key in ["a", "b", "c"] {
        until("a full store", || client.run(&["SET", key, "1", "NX"]).err());
    }
    let replies = pipeline(&mut client, "INCR b; GET a; DEL c; INCR a; EXISTS c");
    assert_eq!(replies, ["OOM", "93", "1", "OOM", "0"]);
}

#[test]
#[ignore = "slow"]
fn commands_are_ordered_in_one_group() {
    check_order(1);
}

#[test]
#[ignore = "slow"]
fn commands_are_ordered_across_groups() {
    check_order(3);
}
