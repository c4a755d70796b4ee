//! The state machine's random differential tests, on five real nodes. Each request goes through a node
//! without a replica of its first key's group, and the keys belong to four groups.

#[path = "../../../../../kv/tests/it/support/comparison.rs"]
#[allow(dead_code, reason = "shared with the state machine's tests")]
mod comparison;
#[path = "../../../../../kv/tests/it/support/random_steps.rs"]
mod random_steps;
#[path = "../../../../../kv/tests/it/support/redis.rs"]
#[allow(dead_code, reason = "shared with the state machine's tests")]
mod redis;
#[path = "../../../../../kv/tests/it/support/requests/mod.rs"]
#[allow(dead_code, reason = "shared with the state machine's tests")]
mod requests;

use std::process::Command;

use bytes::Bytes;
use kontiki_testkit::shape::Shape;

use crate::support::{Cluster, Gateways, TIMEOUT, kontiki, scaled, temp_dir};
use comparison::{Comparison, Request, Subject};
use random_steps::{Step, check_steps, step};
use redis::{Client, Frame, Protocol, Server};
use requests::{FAMILIES, KEYS, LATER_FAMILIES, Random, unmixed_request};

const PROTOCOLS: [(u64, Protocol); 2] = [(1, Protocol::Resp2), (2, Protocol::Resp3)];

/// A connection to each node.
struct Connections<'a> {
    gateways: &'a Gateways,
    clients: Vec<Client>,
}

impl Connections<'_> {
    fn client_for<'r>(&mut self, mut words: impl Iterator<Item = &'r Bytes>) -> &mut Client {
        let key = words.find(|word| KEYS.iter().any(|key| key.as_bytes() == *word));
        &mut self.clients[key.map_or(0, |key| self.gateways.for_key(key))]
    }
}

impl Subject for Connections<'_> {
    /// A request reaches the nodes after Redis has answered it, which takes long on a busy machine.
    const CLOCK_MARGIN_MILLIS: i64 = TIMEOUT.as_millis() as i64;
    const HAS_SETTABLE_CLOCK: bool = false;

    fn select(&mut self, database: u8) {
        for client in &mut self.clients {
            client.call(&["SELECT", &database.to_string()]);
        }
    }

    fn execute(&mut self, request: &[Bytes]) -> Frame {
        self.client_for(request.iter()).call(request)
    }

    fn transaction(&mut self, requests: &[&Request]) -> Frame {
        let client = self.client_for(requests.iter().copied().flatten());
        client.call(&["MULTI"]);
        for request in requests {
            assert_eq!(client.call(request), Frame::Line(b'+', b"QUEUED".to_vec()), "{request:?}");
        }
        client.call(&["EXEC"])
    }
}

/// Starts five nodes, and passes `test` a function that compares them with a server on some steps.
fn on_five_nodes(test: impl FnOnce(&dyn Fn(&Server, Protocol, Vec<Step>))) {
    let (_root, dir) = temp_dir();
    let cluster =
        Cluster::with_shape(Command::new(kontiki()), Shape::WIDE, &dir.join("data"), &dir);
    let gateways = cluster.gateways();
    test(&|server, protocol, steps| {
        check_steps(steps, || {
            assert_eq!(cluster.client(0).text(&["FLUSHALL"]), "OK");
            let connect = |address| Client::connect(address, protocol);
            let clients = cluster.resp_addresses().into_iter().map(connect).collect();
            Comparison::with_subject(server, protocol, Connections { gateways: &gateways, clients })
        });
    });
}

#[test]
#[ignore = "slow"]
fn random_commands_match_redis_on_five_nodes() {
    let Some(server) = Server::start() else { return };
    on_five_nodes(|compare| {
        for (seed, protocol) in PROTOCOLS {
            for family in FAMILIES {
                println!("seed {seed}, {}", family.name);
                let mut random = Random(seed);
                let steps = (0..scaled(4000, 500)).map(|_| step(family, &mut random));
                compare(&server, protocol, steps.collect());
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn later_commands_match_their_servers_on_five_nodes() {
    on_five_nodes(|compare| {
        for (reference, family) in LATER_FAMILIES {
            let Some(server) = Server::start_reference(*reference) else { continue };
            for (seed, protocol) in PROTOCOLS {
                println!("seed {seed}, {}", family.name);
                let mut random = Random(seed);
                let steps = (0..scaled(4000, 500))
                    .map(|_| Step::Single(unmixed_request(family, &mut random)));
                compare(
                    &server,
                    protocol,
                    [Step::Select(seed as u8 - 1)].into_iter().chain(steps).collect(),
                );
            }
        }
    });
}
