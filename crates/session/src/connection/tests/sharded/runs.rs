//! Connection order: the runs that a pipeline becomes, and their partial answers and failures.

use kontiki_commands::command::read_round::{REPLY_BYTES_MAX, RunAnswer, RunVerdict, ValidatedRun};
use kontiki_commands::command::run::{AwaitedKeys, StaleVersions, WriteRun};
use kontiki_types::codec::Field;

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
            let validated = command.data().into_iter().flat_map(ValidatedRun::decode);
            let validated: Vec<Parsed> = validated.map(Parsed::Read).collect();
            let (kind, keys) = match (command.data(), command.data()) {
                (Some(StaleVersions { keys }), _) => ("versions", keys.iter().collect()),
                (_, Some(AwaitedKeys { keys })) => ("awaited", keys.iter().collect()),
                _ if command.data::<WriteRun>().is_some() => ("run", command.keys()),
                _ if command.data::<ReadRun>().is_some() => ("reads", command.keys()),
                _ if !validated.is_empty() => {
                    ("rounds", validated.iter().flat_map(Parsed::keys).collect())
                }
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
        ("GET a; MGET b a", "rounds aba"),
        ("MGET a b d", "rounds abd"),
        ("EXISTS a b d", "rounds adb"),
        ("MGET a d", "reads ad"),
        ("SUNION a b", "one b, one a"),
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
    // Version 6 has no read rounds.
    let held_version = Some(ClusterVersion::SIXTH);
    let routing_table = Arc::new(RoutingTable { held_version, ..routing_table([1, 2, 3]) });
    let host = FakeHost { routing_table, ..host() };
    let mut client = client_of(host, "STRLEN a; STRLEN b; STRLEN a; EXISTS b a; STRLEN b");
    client.serve("versions aaa, versions bbb", [numbers(&[1; 3]), numbers(&[1; 3])]);
    client.serve("reads aaa, reads bbb", [dated(&[7; 3], &[1; 3]), dated(&[8; 3], &[2; 3])]);
    assert_eq!(client.output(), ":7\r\n:8\r\n");
    client.serve("versions aa, versions bb", [numbers(&[1; 2]), numbers(&[2; 2])]);
    client.serve("reads aa, reads bb", [dated(&[7; 2], &[1; 2]), dated(&[9; 2], &[3; 2])]);
    assert_eq!(client.output(), ":7\r\n", "a read of several groups must not tear");
    client.expect("run bab");
}

/// Returns the gateway's answer to a validated run.
fn answer(replies: &[Reply], verdict: RunVerdict) -> Reply {
    let mut answer = RunAnswer::new(replies.len(), 0);
    for (position, reply) in replies.iter().enumerate().rev() {
        let mut encoded = Vec::new();
        reply.put(&mut encoded);
        answer.set(position, &encoded);
    }
    answer.finish(RunVerdict { length: replies.len(), ..verdict })
}

/// Returns an answer with these numbers, of which the last may be of a changed key.
fn outcome(replies: &[i64], has_conflict: bool) -> Reply {
    let replies: Vec<_> = replies.iter().copied().map(Reply::Integer).collect();
    answer(&replies, RunVerdict { has_conflict, share_a_time: true, ..RunVerdict::default() })
}

#[test]
fn skipped_read_is_sent_directly() {
    let mut client = client_of(host(), "STRLEN a; STRLEN b; STRLEN a");
    client.serve("rounds aba", [outcome(&[7], false)]);
    assert_eq!(client.output(), ":7\r\n");
    client.serve("versions b, versions a", [numbers(&[1]), numbers(&[1])]);
    client.serve("reads b, reads a", [dated(&[8], &[1]), dated(&[9], &[1])]);
    assert_eq!(client.output(), ":8\r\n:9\r\n");
    client.pipeline("STRLEN a; STRLEN b");
    client.expect("rounds ab");
}

#[test]
fn skips_between_conflicts_do_not_starve_reads() {
    let mut client = client_of(host(), "EXISTS a b; EXISTS a b");
    for _ in 0..2 {
        client.serve("rounds abab", [outcome(&[], false)]);
        client.serve("versions aa, versions bb", [numbers(&[1; 2]), numbers(&[1; 2])]);
        client.serve("reads aa, reads bb", [dated(&[1; 2], &[2; 2]), dated(&[1; 2], &[1; 2])]);
    }
    client.expect("run abab");
}

#[test]
fn lone_read_falls_back_to_a_snapshot_read() {
    for outcomes in [vec![outcome(&[1], false)], vec![outcome(&[1, 1], true); 2]] {
        let mut client = client_of(host(), "EXISTS a b");
        outcomes.into_iter().for_each(|outcome| client.serve("rounds ab", [outcome]));
        assert_eq!(client.output(), "");
        client.expect("one b, one a");
    }
}

#[test]
fn parts_are_merged_only_if_they_share_a_time() {
    for (share_a_time, expected) in [(true, "*3\r\n:1\r\n:3\r\n:2\r\n"), (false, "")] {
        let mut client = client_of(host(), "MGET a b d");
        let replies = [1, 3, 2].map(Reply::Integer);
        let verdict = RunVerdict { share_a_time, ..RunVerdict::default() };
        client.serve("rounds abd", [answer(&replies, verdict)]);
        assert_eq!(client.output(), expected);
    }
}

#[test]
fn values_of_groups_are_merged_in_the_order_of_their_keys() {
    let mut client = client_of(host(), "CLIENT NO-TOUCH ON; MGET a b d");
    let verdict = RunVerdict { share_a_time: true, ..RunVerdict::default() };
    client.serve("rounds adb", [answer(&[numbers(&[1, 2]), numbers(&[3])], verdict)]);
    assert_eq!(client.output(), "+OK\r\n*3\r\n:1\r\n:3\r\n:2\r\n");
}

#[test]
fn large_replies_keep_the_next_run_out_of_rounds() {
    let mut client = client_of(host(), "GET a; GET b");
    let replies = vec![Reply::Bulk(vec![0; REPLY_BYTES_MAX].into()); 2];
    client.serve("rounds ab", [answer(&replies, RunVerdict::default())]);
    client.pipeline("GET a; GET b");
    client.expect("versions a, versions b");
}

#[test]
fn unavailable_group_fails_only_its_reads() {
    let mut client = client_of(host(), "STRLEN b; STRLEN a");
    let verdict = RunVerdict { unavailable: vec![GroupId(1)], ..RunVerdict::default() };
    client.serve("rounds ba", [answer(&[], verdict)]);
    client.serve("one a", [Reply::Integer(1)]);
    assert_eq!(client.output(), format!("-{}\r\n:1\r\n", Failure::Unavailable.line()));
}

#[test]
fn parts_of_a_read_keep_its_no_touch_mark() {
    let mut client = client_of(host(), "CLIENT NO-TOUCH ON; MGET a b");
    let (.., request) = client.single_request();
    let run: &ValidatedRun = request.data().expect("a validated run");
    assert_eq!(Vec::from_iter(run.decode().map(|read| read.is_no_touch())), [true; 2]);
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
