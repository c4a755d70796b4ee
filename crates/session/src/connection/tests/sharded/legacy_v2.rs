//! Tests of the cross-group transactions of cluster version 2.

use kontiki_commands::command::scripts::Lacked;
use kontiki_commands::legacy_v2::RequestId;
use kontiki_commands::legacy_v2::{Change, Decision, TxnStep};
use kontiki_commands::{TransferredValue, Values, WITHDRAWN};
use kontiki_types::Instant;
use kontiki_values::Kind;

use super::*;
use crate::connection::NativeTxn;
use crate::connection::cluster::CROSS_SLOT;

impl Client {
    /// Returns the only pending request, which must be a 2PC step.
    fn step(&mut self) -> (u64, Target, TxnStep) {
        match self.single_request() {
            (ticket, to, Parsed::Write(Write::Joint { step })) => (ticket, to, *step),
            other => panic!("{other:?}"),
        }
    }

    /// Completes the prepare of `b`, and returns the commit request.
    fn prepare(&mut self) -> Decision {
        let (ticket, to, step) = self.step();
        assert_eq!(to, Target::Slot(slot(B)), "groups are prepared in ascending order");
        assert!(matches!(step, TxnStep::Hold { keys, .. } if keys == ["b"]));
        let form = Bytes::from_static(b"old");
        let value = TransferredValue { kind: Kind::String, form, expires: None, version: 1 };
        self.answer(ticket, Values(vec![Some(value)]).reply());
        self.commit_request().1
    }

    fn commit_request(&mut self) -> (u64, Decision) {
        match self.step() {
            (ticket, Target::Group(GroupId(3)), TxnStep::Decide(decision)) => (ticket, decision),
            other => panic!("{other:?}"),
        }
    }

    /// Answers the `count` slot lookups that precede a retry.
    fn answer_slot_lookups(&mut self, count: usize) {
        for _ in 0..count {
            let (ticket, _, parsed) = self.single_request();
            assert!(matches!(parsed, Parsed::Read(Read::Versions { .. })));
            self.answer(ticket, Reply::Array(vec![Reply::Integer(1)]));
        }
    }

    /// Advances the clock past the retry deadline.
    fn pass_retry_deadline(&mut self) {
        self.connection.set_clock(Instant(0) + Duration::from_secs(60));
    }

    fn unlock_request(&mut self) -> (u64, Target, Vec<(Bytes, Change)>) {
        match self.step() {
            (ticket, to, TxnStep::Release { keys, .. }) => (ticket, to, keys),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn highest_group_coordinates() {
    for command in ["MSET a 1 b 2", "RENAME b a", "COPY a b", "BITOP OR a b"] {
        let mut client = version_2_client();
        assert!(client.send(command));
        let decision = client.prepare();
        assert_eq!((&decision.own[..], decision.home), (&[Bytes::from("a")][..], slot(A)));
        assert_eq!(decision.held[0].0, "b");
        assert!(
            client.send("GET c") && client.requests.is_empty(),
            "{command}: nothing overtakes it"
        );
        client.answer(1, Reply::Ok);
        assert_eq!(client.output(), "+OK\r\n", "{command}");
        assert_eq!(
            client.single_request().2.keys(),
            ["c"],
            "the coordinator notifies the participants"
        );
    }
}

#[test]
fn unread_values_are_not_transferred() {
    for (command, unread, frees) in [
        ("DEL a b", &["b"][..], true),
        ("MSET a 1 b 2", &["b"], false),
        ("RENAME a b", &["b"], false),
        ("RENAME b a", &[], false),
        ("SUNIONSTORE b a b", &[], false),
        ("LMOVE a b LEFT LEFT", &[], false),
    ] {
        let mut client = version_2_client();
        client.send(command);
        let (.., step) = client.step();
        let TxnStep::Hold { unread: actual, frees: is_freeing, .. } = step else {
            panic!("{step:?}")
        };
        assert_eq!(
            (&actual[..], is_freeing),
            (&unread.iter().map(|key| Bytes::from(*key)).collect::<Vec<_>>()[..], frees),
            "{command}"
        );
    }
}

#[test]
fn single_group_skips_two_phase_commit() {
    let mut client = version_2_client();
    client.send("MSET a 1 d 2");
    let (ticket, to, parsed) = client.single_request();
    assert_eq!(to, Target::Group(GroupId(3)));
    assert_eq!(parsed.keys(), ["a", "d"]);
    client.answer(ticket, Reply::Ok);
    assert_eq!(client.output(), "+OK\r\n");
}

#[test]
fn rejected_commit_unlocks_participants() {
    let mut client = version_2_client();
    client.send("MSET a 1 b 2");
    client.prepare();
    client.fail(1, Failure::Overloaded);
    let (ticket, to, keys) = client.unlock_request();
    assert_eq!((to, keys), (Target::Group(GroupId(1)), vec![("b".into(), None)]));
    assert_eq!(client.output(), "");
    client.answer(ticket, Reply::Ok);
    assert_eq!(client.output(), format!("-{}\r\n", Failure::Overloaded.line()));
}

#[test]
fn in_doubt_commit_keeps_locks() {
    let mut client = version_2_client();
    client.send("MSET a 1 b 2");
    client.prepare();
    client.pass_retry_deadline();
    client.fail(1, Failure::Unknown);
    assert!(client.requests.is_empty());
    assert_eq!(client.output(), format!("-{}\r\n", Failure::Unknown.line()));
}

/// This happens when the participant's leader crashes.
#[test]
fn in_doubt_prepare_is_retried() {
    let mut client = version_2_client();
    client.send("MSET a 1 b 2");
    let (ticket, ..) = client.step();
    client.fail(ticket, Failure::Unknown);
    let (ticket, to, keys) = client.unlock_request();
    assert_eq!((to, keys), (Target::Group(GroupId(1)), vec![("b".into(), None)]));
    client.answer(ticket, Reply::Ok);
    client.answer_slot_lookups(2);
    client.pass_retry_deadline();
    let (ticket, _, step) = client.step();
    assert!(matches!(step, TxnStep::Hold { .. }), "{step:?}");
    client.fail(ticket, Failure::Unknown);
    let (ticket, ..) = client.unlock_request();
    client.answer(ticket, Reply::Ok);
    assert_eq!(client.output(), format!("-{}\r\n", Failure::Unavailable.line()));
}

#[test]
fn fenced_commit_is_retried() {
    let mut client = version_2_client();
    client.send("MSET a 1 b 2");
    let first = client.prepare();
    client.fail(1, Failure::NumberReused);
    let (ticket, ..) = client.unlock_request();
    client.answer(ticket, Reply::Ok);
    client.answer_slot_lookups(2);
    assert!(client.prepare().id.seq > first.id.seq);
}

#[test]
fn participants_validate_watched_keys() {
    let mut client = version_2_client();
    client.send("WATCH a b");
    let requests = client.take_requests();
    assert_eq!(requests.len(), 2);
    assert!(!client.send("MULTI"), "the versions are not known yet");
    for (ticket, _, parsed) in requests {
        let version = if parsed.keys() == ["b"] { 7 } else { 5 };
        client.answer(ticket, Reply::Array(vec![Reply::Integer(version)]));
    }
    assert_eq!(client.output(), "+OK\r\n");
    for command in ["MULTI", "SET a 1", "EXEC"] {
        client.send(command);
    }
    client.output();
    let (ticket, _, step) = client.step();
    assert!(matches!(step, TxnStep::Hold { watched, .. } if watched == [("b".into(), 7)]));
    client.answer(ticket, Reply::NilArray);
    assert_eq!(client.output(), "*-1\r\n");
}

/// Returns the answer to an abort that found the write committed.
fn committed() -> Reply {
    Reply::Array(vec![Reply::Integer(1), Reply::Ok])
}

#[test]
fn in_doubt_write_is_resolved_before_retry() {
    for (command, failure, answer, expected) in [
        ("MSET a 1 d 2", Failure::NotHere, committed(), Some("+OK\r\n")),
        ("MSET a 1 d 2", Failure::NotHere, Reply::Integer(WITHDRAWN), None),
        ("MSET a 1 b 2", Failure::NotHere, committed(), Some("+OK\r\n")),
        ("MSET a 1 d 2", Failure::Unknown, committed(), Some("+OK\r\n")),
        ("MSET a 1 d 2", Failure::Unknown, Reply::Integer(WITHDRAWN), None),
    ] {
        let mut client = version_2_client();
        client.send(command);
        let ticket = match command.contains('b') {
            true => {
                client.prepare();
                1
            }
            false => client.single_request().0,
        };
        client.fail(ticket, failure);
        let (ticket, to, step) = client.step();
        assert_eq!(to, Target::Slot(slot(A)));
        assert!(matches!(step, TxnStep::Withdraw { .. }), "{step:?}");
        client.answer(ticket, answer);
        match expected {
            Some(reply) => assert_eq!(client.output(), reply),
            None => {
                assert!(matches!(client.single_request().2, Parsed::Read(Read::Versions { .. })))
            }
        }
    }
}

#[test]
fn cross_slot_refuse_rejects_commands() {
    for commands in [
        &["MSET a 1 b 2"][..],
        &["RENAME a b"],
        &["SUNION a b"],
        &["MULTI", "SET a 1", "SET b 2", "EXEC"],
        &["EVAL x 2 a b"],
        &["FCALL f 2 a b"],
        &["BLMOVE a b LEFT LEFT 0"],
    ] {
        let mut client = version_2_client();
        client.host.cross_slot = CrossSlot::Refuse;
        for command in commands {
            client.output();
            client.send(command);
        }
        assert_eq!(client.output(), format!("-{CROSS_SLOT}\r\n"), "{commands:?}");
        assert!(client.requests.is_empty(), "{commands:?}");
    }
}

#[test]
fn cross_slot_refuse_rejects_undeclared_keys() {
    let mut client = version_2_client();
    client.host.cross_slot = CrossSlot::Refuse;
    client.send("EVAL x 1 a");
    client.writes();
    client.answer(0, Lacked { keys: ["b".into()].into(), ..Lacked::default() }.reply());
    assert_eq!(client.output(), format!("-{CROSS_SLOT}\r\n"));
}

/// Starts a native client's transaction on `a` and `b`. Also returns its first request.
fn begin_native_txn(host: &FakeHost) -> (NativeTxn, Request) {
    let commands = ["SET b 1", "SET a 1"].map(|line| {
        let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        kontiki_commands::command::parse(&words, 0).expect("a command")
    });
    let write = Write::Transaction { compare: Vec::new(), commands: commands.into() };
    assert_eq!(NativeTxn::target(&write, &host.routing_table), None);
    let client = ClientId { incarnation: Incarnation(5), boot: 1, connection: 1 };
    let (seq, deadline, digest) = (Seq(3), LogTime(1 << 40), 9);
    let request_id = RequestId { client, seq, low: seq, deadline, slot: slot(B), digest };
    let (session, mut requests) = (ClientId { boot: 2, ..client }, Vec::new());
    let limits = ConnectionLimits::default();
    let txn = NativeTxn::begin(session, (write, request_id), limits, host, &mut requests);
    (txn, requests.pop().expect("a request"))
}

#[test]
fn committed_native_txn_returns_its_reply() {
    let (host, reply) = (version_2_host(), Reply::Array(vec![Reply::Ok]));
    let (mut write, request) = begin_native_txn(&host);
    assert!(write.result().is_none());
    let mut requests = Vec::new();
    let known = Answer::Reply(Reply::Array(vec![reply.clone()]));
    write.answer(request.ticket, known, &host, &mut requests);
    assert!(matches!(write.result(), Some(Answer::Reply(found)) if found == reply));
    assert!(requests.is_empty(), "no locks are left");
}

#[test]
fn native_txn_reports_failure() {
    let host = version_2_host();
    let (mut write, request) = begin_native_txn(&host);
    let failed = Answer::Failed(Failure::Overloaded);
    write.answer(request.ticket, failed, &host, &mut Vec::new());
    assert!(matches!(write.result(), Some(Answer::Failed(Failure::Overloaded))));
}

#[test]
fn swapdb_locks_a_group_and_not_the_current_owner_of_a_slot() {
    let mut client = version_2_client();
    client.send("SWAPDB 0 1");
    assert_eq!(client.single_request().1, Target::Group(GroupId(1)));
}
