//! Tests that every node delivers each keyspace notification once, with or without a local replica.

use kontiki_commands::EventFlags;
use kontiki_commands::command::settings::Setting;
use kontiki_routing::{RequestBody, Target};
use kontiki_types::{ClusterVersion, NodeId, Slot};

use crate::world::{World, client, set};

/// Writes through node 4, which has no replica. Returns the expected notification.
fn write(world: &mut World, number: u64) -> String {
    let (key, value) = (format!("key:{number}"), "v");
    let write = set(client(4), number, &key, value, world);
    let ticket =
        world.request(4, Target::Slot(Slot::of(key.as_bytes())), RequestBody::Write(write));
    world.answer(4, ticket);
    format!("__keyspace@0__:{key} set")
}

#[test]
fn each_event_is_delivered_once_across_leader_change() {
    check_leader_change(|_| ClusterVersion::NEWEST);
}

#[test]
fn proposers_deliver_the_events_at_version_6() {
    check_leader_change(|_| ClusterVersion::SIXTH);
}

fn check_leader_change(version: fn(NodeId) -> ClusterVersion) {
    let mut world = World::with_versions(4, &[(1, &[1, 2, 3])], version);
    world.wait_for_leaders(&[1]);
    let flags = EventFlags::parse("K$").expect("valid flags");
    for node in 1..=4 {
        let files = [(Setting::NotifyKeyspaceEvents, flags.bits().into())];
        world.core(node).set_setting_files(files.into());
    }
    world.until("all nodes have the setting", |world| {
        world.nodes.values().all(|node| node.events == flags)
    });
    world.subscribe_everywhere();
    let mut written: Vec<String> = (1..20).map(|number| write(&mut world, number)).collect();
    world.run(100);
    for node in world.nodes.values() {
        assert_eq!((&node.delivered, node.missed), (&written, 0));
    }
    let leader = world.leader(1).expect("a leader");
    world.partitioned.insert(NodeId(leader));
    written.extend((20..40).map(|number| write(&mut world, number)));
    world.run(100);
    for (id, node) in world.nodes.iter().filter(|(id, _)| id.0 != leader) {
        assert_eq!((&node.delivered, node.missed), (&written, 0), "node {id}");
    }
}
