//! Connection order: the runs that a pipeline becomes, and their partial answers and failures.

use kontiki_commands::command::run::{AwaitedKeys, StaleVersions, WriteRun};

use super::*;

fn client_of(host: FakeHost, pipeline: &str) -> Client {
    let mut client = Client::with(FakeHost { has_connection_order: true, ..host });
    client.pipeline(pipeline);
    client
}

fn numbers(numbers: &[i64]) -> Reply {
    Reply::Array(numbers.iter().copied().map(Reply::Integer).collect())
}

fn dated(replies: &[i64], versions: &[i64]) -> Reply {
    Reply::Array(vec![numbers(replies), numbers(versions)])
}

impl Client {
    pub(super) fn pipeline(&mut self, pipeline: &str) {
        self.connection.cork();
        pipeline.split("; ").for_each(|line| assert!(self.send(line), "{line}"));
        self.connection.uncork(&self.host, &mut self.requests);
    }

    /// Checks the pending requests by kind and keys, and returns their tickets.
    #[track_caller]
    pub(super) fn expect(&mut self, expected: &str) -> Vec<u64> {
        let describe = |command: &Parsed| {
            let (kind, keys) = match (command.data(), command.data()) {
                (Some(StaleVersions { keys }), _) => ("versions", keys.iter().collect()),
                (_, Some(AwaitedKeys { keys })) => ("awaited", keys.iter().collect()),
                _ if command.data::<WriteRun>().is_some() => ("run", command.keys()),
                _ if command.data::<ReadRun>().is_some() => ("reads", command.keys()),
                _ => ("one", command.keys()),
            };
            format!("{kind} {}", keys.iter().map(|key| char::from(key[0])).collect::<String>())
        };
        let requests = self.take_requests();
        let described: Vec<_> = requests.iter().map(|(.., command)| describe(command)).collect();
        assert_eq!(described.join(", "), expected);
        requests.into_iter().map(|(ticket, ..)| ticket).collect()
    }

    #[track_caller]
    pub(super) fn serve<const N: usize>(&mut self, expected: &str, replies: [Reply; N]) {
        for (ticket, reply) in self.expect(expected).into_iter().zip(replies) {
            self.answer(ticket, reply);
        }
    }
}

#[test]
fn first_request_of_a_pipeline() {
    for (pipeline, expected) in [
        ("INCR a", "one a"),
        ("INCR a; PING; GET a; EVAL x 1 a", "run aaa"),
        ("GET a; GET a", "reads aa"),
        ("INCR a; MULTI; INCR a; DISCARD; INCR a", "run aa"),
        ("INCR a; INCR; INCRBY a x; INCR a", "run aa"),
        ("GET a; MGET b a", "versions aa, versions b"),
        ("INCR a; INCR a; INCR b", "run aa"),
        ("INCR a; GET b; MULTI; INCR c; EXEC", "run abc"),
        ("GET a; GET a; INCR b", "reads aa"),
        ("INCR a; INCR a; MEMORY USAGE a; INCR a", "run aa"),
        ("INCR a; INCR a; DBSIZE", "run aa"),
        ("INCR a; PUBLISH c m; INCR a", "run aa"),
        ("GET a; GET a; PUBLISH c m", "reads aa"),
        ("RPUSH a x; RPUSH a y", "run aa"),
        ("EVAL x 1 a; LPOP d", "awaited d"),
        ("RPUSH a x; LLEN a", "awaited a"),
        ("CLUSTER SLOTS; INCR b; INCR b", "run bb"),
    ] {
        client_of(host(), pipeline).expect(expected);
    }
}

#[test]
fn run_avoids_coordinator_that_cannot_commit() {
    let with = |routing_table| FakeHost { routing_table: Arc::new(routing_table), ..host() };
    for (host, expected) in [
        (FakeHost { cross_slot: CrossSlot::Refuse, ..host() }, "run aa"),
        (with(routing_table([1, 0, 3])), "run aa"),
    ] {
        client_of(host, "INCR a; INCR a; INCR b; INCR c").expect(expected);
    }
}

#[test]
fn only_unexecuted_commands_are_sent_again() {
    let mut client = client_of(FakeHost::default(), "INCR a; PING; INCR b; INCR c; INCR d; INCR e");
    client.serve("run abcde", [numbers(&[1])]);
    assert_eq!(client.output(), ":1\r\n+PONG\r\n");
    client.serve("run bc", [numbers(&[])]);
    client.serve("one b", [Reply::Integer(2)]);
    let refused = client.expect("run cd")[0];
    client.fail(refused, Failure::StorageFull);
    client.answer(refused, numbers(&[8, 9]));
    client.serve("one c", [Reply::Integer(3)]);
    client.serve("run de", [numbers(&[4, 5])]);
    assert_eq!(client.output(), ":2\r\n:3\r\n:4\r\n:5\r\n");
}

#[test]
fn timeout_fails_the_waiting_commands_of_its_group() {
    let mut client = client_of(host(), "INCR a; GET a");
    let ticket = client.expect("run aa")[0];
    client.pipeline("INCR b; INCR a; MSET a 1 c 1; INCR b");
    client.expect("");
    client.fail(ticket, Failure::Unknown);
    client.serve("run bb", [numbers(&[1, 2])]);
    let output = client.output();
    let codes: Vec<_> = output.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, ["-UNKNOWN", "-CLUSTERDOWN", ":1", "-CLUSTERDOWN", "-CLUSTERDOWN", ":2"]);
}

#[test]
fn timeout_follows_a_slot_that_turns_out_to_be_in_another_group() {
    for (first, skipped) in [("INCR a", 0), ("MULTI; INCR a; EXEC", 2)] {
        let mut client = client_of(FakeHost::default(), first);
        let ticket = client.expect("one a")[0];
        client.pipeline("INCR a; INCR b");
        client.host.routing_table = host().routing_table;
        client.host.now = client.host.now + Duration::from_secs(5);
        client.fail(ticket, Failure::Unknown);
        client.serve("one b", [Reply::Integer(1)]);
        let output = client.output();
        let codes = output.lines().skip(skipped).filter_map(|line| line.split(' ').next());
        assert_eq!(codes.collect::<Vec<_>>(), ["-UNKNOWN", "-CLUSTERDOWN", ":1"], "{first}");
    }
}

#[test]
fn reads_end_at_a_changed_key_and_finally_take_locks() {
    let mut client = client_of(host(), "STRLEN a; STRLEN b; STRLEN a; EXISTS b a; STRLEN b");
    client.serve("versions aaa, versions bbb", [numbers(&[1; 3]), numbers(&[1; 3])]);
    client.serve("reads aaa, reads bbb", [dated(&[7; 3], &[1; 3]), dated(&[8; 3], &[2; 3])]);
    assert_eq!(client.output(), ":7\r\n:8\r\n");
    client.serve("versions aa, versions bb", [numbers(&[1; 2]), numbers(&[2; 2])]);
    client.serve("reads aa, reads bb", [dated(&[7; 2], &[1; 2]), dated(&[9; 2], &[3; 2])]);
    assert_eq!(client.output(), ":7\r\n", "a read of several groups must not tear");
    client.expect("run bab");
}

#[test]
fn blocked_client_ends_a_run() {
    for (is_awaited, expected) in [(false, "run aaa"), (true, "run aa")] {
        let mut client = client_of(host(), "RPUSH a x; RPUSH a y; LPOP a");
        client.serve("awaited a", [Reply::Array(vec![Reply::Boolean(is_awaited)])]);
        client.expect(expected);
    }
}

#[test]
fn local_command_waits_for_earlier_ones() {
    let mut client = client_of(host(), "INCR a; INCR a; CLIENT PAUSE 1000");
    assert!(!client.connection.accepts() && client.host.pause.get().is_none());
    client.serve("run aa", [numbers(&[1, 2])]);
    assert_eq!(client.output(), ":1\r\n:2\r\n+OK\r\n");
}

#[test]
fn backlog_is_bounded_by_the_write_in_flight() {
    let set = format!("SET a {}", "x".repeat(10 << 10));
    let mut client = client_of(host(), "GET a");
    assert_eq!((0..50).filter(|_| client.send(&set)).count(), 2);
    client.serve("one a", [Reply::Nil]);
    assert_eq!((0..50).filter(|_| client.send(&set)).count(), 5);
}

#[test]
fn coordination_chooses_the_group() {
    use Coordination::{FirstGroup, Gateway, LowestGroup};
    const SETS: &str = "SET c 1; SET b 1; SET a 1";
    for (coordination, pipeline, slot, keys) in [
        (LowestGroup, SETS, B, 3),
        (Gateway, SETS, A, 3),
        (FirstGroup, SETS, B, 3),
        (Gateway, "MSET b 1 a 1", A, 2),
        (Gateway, "MSET c 1 b 1", B, 2),
        (FirstGroup, "MSET c 1 a 1", C % 5461, 2),
    ] {
        let host =
            FakeHost { coordination, routing_table: routing_table([2, 3, 1]).into(), ..host() };
        let mut client = client_of(host, pipeline);
        assert_eq!(
            client.requests[0].to,
            Target::Slot(Slot::new(slot).unwrap()),
            "{coordination:?} {pipeline}"
        );
        let (.., command) = &client.take_requests()[0];
        assert_eq!(command.keys().len(), keys, "{coordination:?} {pipeline}");
    }
}

#[test]
fn script_has_a_seed_only_from_version_7() {
    for (level, is_unseeded) in [(ClusterVersion::SIXTH, true), (ClusterVersion::SEVENTH, false)] {
        let mut client = Client::new();
        let held_version = Some(level);
        client.host.routing_table =
            Arc::new(RoutingTable { held_version, ..RoutingTable::default() });
        client.pipeline("EVAL x 0");
        let (.., Parsed::Write(write)) = client.single_request() else { panic!("not a write") };
        assert_eq!(write.has_unseeded_call(), is_unseeded, "{level:?}");
    }
}
