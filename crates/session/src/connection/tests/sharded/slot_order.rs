//! Order per slot: one backlog for each group, and the commands that drain them.

use kontiki_commands::command::run::WriteRun;
use kontiki_types::SplitMix64;

use super::*;

#[test]
fn each_group_gets_its_own_run() {
    for (pipeline, expected) in [
        ("INCR a; INCR b; GET d; INCR b; GET c; GET c", "run ad, run bb, reads cc"),
        ("INCR a; MSET a 1 d 1; MULTI; INCR b; EXEC; EVAL x 1 b", "run aad, run bb"),
        ("INCR a; PUBLISH c m; INCR b", "one a, one b"),
        ("INCR a; PUBLISH c m; EVAL x 1 b", "one a"),
        ("INCR a; INCR b; MSET b 1 c 1", "one a, one b"),
        ("MSET a 1 b 1; MSET b 1 c 1; INCR a", "run abbc"),
        ("GET a; DBSIZE", "one a"),
        ("GET a; WATCH a", "one a"),
        ("GET a; BLPOP b 0", "one a"),
    ] {
        let mut client = plain_client();
        client.pipeline(pipeline);
        client.expect(expected);
    }
}

#[test]
fn unavailable_group_does_not_delay_the_others() {
    let mut client = plain_client();
    client.pipeline("INCR a; INCR a");
    let stalled = client.expect("run aa")[0];
    client.pipeline("INCR a; INCR b");
    client.serve("one b", [Reply::Integer(1)]);
    client.fail(stalled, Failure::Unavailable);
    assert_eq!(
        client.output(),
        format!("-{}\r\n", Failure::Unavailable.line()).repeat(3) + ":1\r\n"
    );
}

#[test]
fn small_reply_limit_sends_one_command_at_a_time() {
    let mut client = plain_client();
    client.connection = client.connection.with_reply_max(512 << 10);
    client.pipeline("SET a 1; SET b 1; SET a 2; GET a; GET a");
    client.serve("one a, one b", [Reply::Ok, Reply::Ok]);
    client.serve("one a", [Reply::Ok]);
    client.serve("one a", [Reply::Integer(2)]);
    client.serve("one a", [Reply::Integer(2)]);
    assert_eq!(client.output(), "+OK\r\n+OK\r\n+OK\r\n:2\r\n:2\r\n");
}

/// Replies with the numbers of the earlier writes to the command's keys.
fn execute(command: &Parsed, writes: &mut BTreeMap<Bytes, i64>) -> Reply {
    let keys = command.keys().into_iter();
    Reply::Array(
        keys.map(|key| {
            let count = writes.entry(key.clone()).or_default();
            *count += 1;
            Reply::Integer(*count - 1)
        })
        .collect(),
    )
}

/// Requests execute in any order and end early, while the slot map and the setting change.
#[test]
fn writes_to_a_key_take_effect_in_the_order_sent() {
    let tables = [routing_table([1, 2, 3]), RoutingTable::default(), rotated()].map(Arc::new);
    for seed in 0..100 {
        let (mut random, mut client) = (SplitMix64::new(seed), plain_client());
        let mut below = |bound: usize| random.below(bound as u64) as usize;
        let (mut model, mut store, mut expected) =
            (BTreeMap::new(), BTreeMap::new(), BytesMut::new());
        let mut unsent = 60;
        while unsent > 0 || !client.requests.is_empty() {
            match below(20) {
                0 => client.host.routing_table = Arc::clone(&tables[below(3)]),
                1 => client.host.has_connection_order = below(4) == 0,
                2..14 if unsent > 0 && client.connection.accepts() => {
                    let line =
                        ["INCR a", "INCR b", "INCR c", "INCR d", "DEL a d", "DEL a b"][below(6)];
                    let command = kontiki_commands::command::parse(
                        &line.split(' ').map(Bytes::from).collect::<Vec<_>>(),
                        0,
                    )
                    .unwrap();
                    encode_reply(&execute(&command, &mut model), Protocol::Resp2, &mut expected);
                    client.send(line);
                    unsent -= 1;
                }
                _ if client.requests.is_empty() => {
                    assert!(client.connection.accepts(), "seed {seed} hangs")
                }
                _ => {
                    let chosen = client.requests.swap_remove(below(client.requests.len()));
                    let others = std::mem::replace(&mut client.requests, vec![chosen]);
                    let (ticket, _, command) = client.single_request();
                    client.requests = others;
                    let reply = match command.data::<WriteRun>() {
                        Some(run) => {
                            let prefix = run.commands.0.iter().take(below(8));
                            Reply::Array(prefix.map(|it| execute(it, &mut store)).collect())
                        }
                        None => execute(&command, &mut store),
                    };
                    client.answer(ticket, reply);
                }
            }
        }
        assert_eq!(*client.connection.output(), expected, "seed {seed}");
    }
}

/// Returns a routing table of a later epoch, in which every slot has another owner.
fn rotated() -> RoutingTable {
    let mut controller = Controller::new();
    for group in 1..=3 {
        apply(
            &mut controller,
            group.into(),
            Op::Join { groups: vec![(GroupId(group), vec![NodeId(1)])] },
        );
    }
    let parts = THIRDS.into_iter().map(slots).zip([2, 3, 1].map(GroupId)).collect();
    apply(&mut controller, 4, Op::Plan { at: None, parts });
    RoutingTable {
        configuration: Some(Arc::new(controller.configuration().clone())),
        ..routing_table([1, 2, 3])
    }
}
