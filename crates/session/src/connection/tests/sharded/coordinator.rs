//! Tests of the requests that a gateway sends to a coordinator.

use kontiki_commands::command::scripts::Missing;

use super::*;
use crate::connection::cluster::CROSS_SLOT;

#[test]
fn lowest_group_receives_the_whole_command() {
    for command in ["MSET a 1 b 2", "RENAME b a", "LMOVE a b LEFT LEFT", "EVAL x 2 a b"] {
        let mut client = plain_client();
        client.send(command);
        let (ticket, to, parsed) = client.single_request();
        assert_eq!(to, Target::Slot(slot(B)), "{command}");
        assert_eq!(parsed.keys().len(), 2, "{command}");
        client.answer(ticket, Reply::Ok);
        assert_eq!(client.output(), "+OK\r\n", "{command}");
        assert!(client.requests.is_empty(), "the coordinator drives the participants");
    }
}

#[test]
fn whole_keyspace_write_is_one_request() {
    let transaction = ["MULTI", "SET a 1", "DBSIZE", "EXEC"];
    for commands in [&["FLUSHALL"][..], &["FLUSHDB"], &["SWAPDB 0 1"], &transaction] {
        let mut client = plain_client();
        commands.iter().for_each(|command| assert!(client.send(command)));
        assert!(matches!(client.single_request().2, Parsed::Write(_)), "{commands:?}");
        client.send("GET c");
        assert!(client.requests.is_empty(), "later commands wait for {commands:?}");
    }
}

/// A client has not blocked until all its streams are known to be empty, since any may fail.
#[test]
fn xreadgroup_reports_an_initial_error_unchanged() {
    let mut client = plain_client();
    client.send("XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >");
    let registrations = client.take_requests();
    client.answer(registrations[0].0, Reply::Nil);
    client.answer(registrations[1].0, Reply::Integer(0));
    let (ticket, ..) = client.single_request();
    client.answer(ticket, Reply::Error("WRONGTYPE Operation".into()));
    assert_eq!(client.output(), "-WRONGTYPE Operation\r\n");
}

#[test]
fn woken_xread_reads_all_its_streams() {
    let mut client = plain_client();
    client.send("XREAD BLOCK 0 STREAMS a b 0 0");
    for (ticket, _, request) in client.take_requests() {
        let Parsed::Read(Read::Begin { reads }) = request else { panic!("{request:?}") };
        let [Parsed::Read(read)] = &reads[..] else { panic!("{reads:?}") };
        let mut awaited = Vec::new();
        read.encode(&mut awaited);
        client.answer(ticket, Reply::Array(vec![Reply::Set(vec![Reply::Bulk(awaited.into())])]));
    }
    let registrations = client.take_requests();
    client.answer(registrations[0].0, Reply::Integer(0));
    let reads = client.take_requests();
    let mut keys: Vec<_> = reads.iter().flat_map(|(.., read)| read.keys()).collect();
    keys.sort();
    assert_eq!(keys, ["a", "b"]);
}

/// All streams are in one slot, so one initial read returns an attempt for each.
#[test]
fn woken_xread_reads_a_repeated_stream_twice() {
    let xread = |streams: &'static str| {
        let words = ["XREAD", "STREAMS"].into_iter().chain(streams.split(' '));
        kontiki_commands::command::parse(&words.map(Into::into).collect::<Vec<_>>(), 0).unwrap()
    };
    let attempts = ["a 1", "a 2"].map(|streams| {
        let Parsed::Read(read) = xread(streams) else { panic!("XREAD is a read") };
        let mut bytes = Vec::new();
        read.encode(&mut bytes);
        Reply::Bulk(bytes.into())
    });
    let mut client = plain_client();
    client.send("XREAD BLOCK 0 STREAMS a a 1 2");
    let (ticket, ..) = client.single_request();
    client.answer(ticket, Reply::Array(vec![Reply::Set(attempts.into())]));
    let (registration, ..) = client.single_request();
    client.answer(registration, Reply::Integer(0));
    assert_eq!(client.single_request().2, xread("a a 1 2"));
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
        let mut client = splitting_client();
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
    let mut client = splitting_client();
    client.send("EVAL x 1 a");
    client.writes();
    client.answer(0, Missing { keys: ["b".into()].into(), ..Missing::default() }.reply());
    assert_eq!(client.output(), format!("-{CROSS_SLOT}\r\n"));
}
