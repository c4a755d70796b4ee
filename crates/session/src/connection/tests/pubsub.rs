//! Tests of pub/sub.

use super::redis_parity::{Kontiki, Server, random_below, without_ids};
use kontiki_routing::Topic;

use super::*;

const COMMANDS: [&str; 30] = [
    "SUBSCRIBE a",
    "SUBSCRIBE a a",
    "UNSUBSCRIBE",
    "UNSUBSCRIBE a b",
    "PSUBSCRIBE a*",
    "PUNSUBSCRIBE",
    "PUNSUBSCRIBE a*",
    "SSUBSCRIBE a",
    "SUNSUBSCRIBE a",
    "SUNSUBSCRIBE",
    "SUBSCRIBE",
    "PUBLISH b 1",
    "PUBLISH b",
    "SPUBLISH b 1",
    "PUBSUB NUMSUB a b",
    "PUBSUB CHANNELS",
    "PUBSUB CHANNELS b*",
    "PUBSUB NUMPAT",
    "PUBSUB SHARDNUMSUB a b",
    "PUBSUB SHARDCHANNELS a*",
    "PUBSUB nosuch",
    "PING",
    "PING x",
    "PING x y",
    "INCR k",
    "HELLO 2",
    "HELLO 3",
    "CLIENT REPLY SKIP",
    "CLIENT REPLY OFF",
    "RESET",
];

#[test]
fn pubsub_matches_redis() {
    let Some(server) = Server::start() else { return };
    let mut redis = server.connect();
    let mut ours = Kontiki::default();
    let mut below = random_below();
    let sequences: Vec<Vec<&str>> = (0..4000)
        .map(|_| (0..2 + below(12)).map(|_| COMMANDS[below(COMMANDS.len())]).collect())
        .collect();
    for batch in sequences.chunks(500) {
        for (sequence, theirs) in batch.iter().zip(redis.run_pipelined(batch)) {
            assert_eq!(
                without_ids(&ours.run_pipelined(sequence)),
                without_ids(&theirs),
                "{sequence:?}"
            );
        }
    }
}

impl Client {
    /// Delivers the pending pushes to the connection.
    pub(super) fn deliver_pushes(&mut self) {
        let pushes = self.host.pushes.take();
        pushes.iter().for_each(|(_, pushes)| self.connection.write_push(pushes));
    }

    fn published(&self) -> Vec<String> {
        let published = self.host.published.take().into_iter();
        published
            .map(|message| String::from_utf8(message.payload.to_vec()).expect("text"))
            .collect()
    }
}

#[test]
fn publish_waits_for_earlier_writes() {
    let mut client = sharded::plain_client();
    client.send("SET a 1");
    client.send("PUBLISH c one");
    client.send("SET b 2");
    client.send("PUBLISH c two");
    assert_eq!(client.published(), [""; 0]);
    client.answer(2, Reply::Ok);
    assert_eq!(client.published(), [""; 0]);
    client.answer(0, Reply::Ok);
    assert_eq!(client.published(), ["one", "two"]);
    assert_eq!(client.output(), "+OK\r\n:0\r\n+OK\r\n:0\r\n");
}

#[test]
fn logged_message_waits_for_an_earlier_publish() {
    let mut client = sharded::plain_client();
    for command in ["SET a 1", "PUBLISH c one", "MULTI", "SET b 2", "PUBLISH c two", "EXEC"] {
        client.send(command);
    }
    assert_eq!(client.tickets(), [0]);
    client.requests.clear();
    client.answer(0, Reply::Ok);
    assert_eq!(client.published(), ["one"]);
    let ticket = client.tickets()[0];
    client.answer(ticket, Reply::Array(vec![Reply::Ok, Reply::Integer(0)]));
    assert_eq!(client.published(), [""; 0], "the replicas deliver it");
}

#[test]
fn logged_message_counts_a_subscriber_that_leaves_before_the_reply() {
    let mut client = Client::new();
    client.host.with_subscriptions(&mut |table| table.set(99, Topic::Channel, &"c".into(), true));
    for command in ["MULTI", "SET k 1", "PUBLISH c m", "EXEC"] {
        client.send(command);
    }
    client.output();
    client.host.with_subscriptions(&mut |table| table.unsubscribe_all(99));
    let ticket = client.tickets()[0];
    client.answer(ticket, Reply::Array(vec![Reply::Ok, Reply::Integer(0)]));
    assert_eq!(client.output(), "*2\r\n+OK\r\n:1\r\n");
}

#[test]
fn gateway_publishes_for_a_read_only_exec_only_on_success() {
    let mut client = Client::new();
    let mut exec = |reply: Reply| {
        client.requests.clear();
        for command in ["MULTI", "PUBLISH c one", "GET k", "PUBLISH c two", "EXEC"] {
            client.send(command);
        }
        assert_eq!(client.published(), [""; 0]);
        let ticket = client.tickets()[0];
        client.answer(ticket, reply);
        client.output();
        client.published()
    };
    let replies = || Reply::Array(vec![Reply::Integer(0), Reply::Ok, Reply::Integer(0)]);
    assert_eq!(exec(replies()), ["one", "two"]);
    assert_eq!(exec(Reply::NilArray), [""; 0]);
    assert_eq!(exec(error("ERR unknown outcome")), [""; 0]);
}

#[test]
fn publish_only_exec_skips_the_log() {
    let mut client = Client::new();
    for command in ["SET k 1", "MULTI", "PUBLISH c one", "EXEC"] {
        client.send(command);
    }
    assert_eq!((client.tickets().len(), client.published().len()), (1, 0));
    client.answer(0, Reply::Ok);
    assert_eq!(client.published(), ["one"]);
    assert_eq!(client.output(), "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:0\r\n");
}

#[test]
fn messages_are_delivered_only_while_subscribed() {
    let mut client = Client::new();
    client.send("HELLO 3");
    client.output();
    client.send("GET k");
    client.send("SUBSCRIBE c");
    client.deliver_pushes();
    assert_eq!(client.output(), "", "the subscription has not begun");
    client.answer(1, Reply::Nil);
    client.send("PUBLISH c early");
    client.deliver_pushes();
    let message =
        |text: &str| format!(">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n${}\r\n{text}\r\n", text.len());
    let confirmation = ">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
    assert_eq!(client.output(), format!("_\r\n{confirmation}:1\r\n{}", message("early")));
    client.send("GET k");
    let late = Message { topic: Topic::Channel, channel: "c".into(), payload: "late".into() };
    client.host.publish(late.clone());
    client.deliver_pushes();
    assert_eq!(client.output(), message("late"), "a pending reply does not delay a message");
    client.answer_last(Reply::Nil);
    client.host.publish(late);
    client.send("UNSUBSCRIBE");
    client.output();
    client.deliver_pushes();
    assert_eq!(client.output(), "");
}

#[test]
fn subscriptions_and_prefixes_share_a_budget() {
    let budget = QueueBudget::new(1000);
    let [mut first, mut second] = [(); 2].map(|()| {
        let mut client = Client::new();
        client.connection = client.connection.with_subscription_budget(budget.clone());
        client
    });
    let fits = |client: &mut Client, line| {
        assert!(client.send(line));
        !client.output().starts_with("-ERR the subscriptions")
    };
    assert!(fits(&mut first, "SUBSCRIBE a a b c") && fits(&mut first, "SUBSCRIBE c"));
    assert!(!fits(&mut second, "PSUBSCRIBE a"));
    assert!(!fits(&mut second, "CLIENT TRACKING ON BCAST PREFIX a"));
    first.send("UNSUBSCRIBE a other");
    assert!(fits(&mut second, "CLIENT TRACKING ON BCAST PREFIX a"));
    first.send("RESET");
    second.send("CLIENT TRACKING OFF");
    second.output();
    assert_eq!(budget.used(), 0);
    assert!(!fits(&mut second, "SUBSCRIBE a b c d") && fits(&mut second, "SSUBSCRIBE a"));
    drop(second);
    assert_eq!(budget.used(), 0);
}
