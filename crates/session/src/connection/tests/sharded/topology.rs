//! Tests of a node that does not know yet whether the store is sharded.

use kontiki_commands::command::scripts::Missing;

use super::*;

fn just_started() -> Client {
    Client::with(FakeHost { lacks_topology: true, ..FakeHost::default() })
}

fn tick(client: &mut Client) {
    client.connection.tick(&client.host, &mut client.requests);
}

#[test]
fn flushall_waits_and_then_reaches_every_group() {
    let mut client = just_started();
    assert_eq!(client.reply("PING"), "+PONG\r\n");
    assert_eq!(client.reply("FLUSHALL"), "");
    tick(&mut client);
    assert!(client.take_requests().is_empty());
    client.host = FakeHost { cross_slot: CrossSlot::Refuse, ..host() };
    tick(&mut client);
    assert_eq!(client.take_requests().len(), 3);
}

#[test]
fn every_routed_command_waits() {
    for command in ["GET a", "WATCH a b", "BLPOP a 0", "SCRIPT FLUSH", "SCAN 0", "CLUSTER SLOTS"] {
        let mut client = just_started();
        assert_eq!(client.reply(command), "", "{command}");
        assert!(client.connection.is_paused(), "{command}");
    }
}

#[test]
fn timeout_discards_the_transaction() {
    let mut client = just_started();
    client.reply("MULTI");
    assert_eq!(client.reply("SET a 1"), "+QUEUED\r\n");
    assert_eq!(client.reply("EXEC"), "");
    client.host.now = client.connection.deadline().expect("a deadline");
    tick(&mut client);
    assert!(client.output().starts_with("-CLUSTERDOWN "));
    assert!(!client.connection.is_in_transaction() && client.take_requests().is_empty());
}

#[test]
fn script_overtaken_by_sharding_is_retryable() {
    let mut client = Client::with(FakeHost::default());
    client.send("EVAL return 2 a b");
    let (ticket, ..) = client.single_request();
    client.answer(ticket, Missing { keys: ["b".into()].into(), ..Missing::default() }.reply());
    assert!(client.output().starts_with("-TRYAGAIN "));
}
