//! Nodes and groups below the newest cluster version.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, parse};
use kontiki_routing::{RequestBody, Response, Target};
use kontiki_types::{ClusterVersion, GroupId, Index, NodeId};
use kontiki_values::Reply;

use crate::world::{World, client, session, set};

const GROUP: GroupId = GroupId(1);

/// Returns three replicas of a group, of which node 3 has an outdated data directory.
fn world() -> World {
    let version = |node| match node {
        NodeId(3) => ClusterVersion::FIFTH,
        _ => ClusterVersion::NEWEST,
    };
    World::with_versions(3, &[(1, &[1, 2, 3])], version)
}

fn versions(world: &mut World) -> [u8; 3] {
    [1, 2, 3].map(|node| world.node(node).machines[&GROUP].cluster_version().get())
}

#[test]
fn majority_raises_the_version_before_the_first_write() {
    let mut world = world();
    let write = set(client(1), 1, "k", "v", &world);
    let ticket = world.request(1, Target::Group(GROUP), RequestBody::Write(write));
    assert!(matches!(world.answer(1, ticket), Response::Reply(Reply::Ok)));
    assert_eq!(versions(&mut world)[0], ClusterVersion::OLDEST_SERVED.get());
}

#[test]
fn outdated_peer_is_ignored_until_it_has_raised_its_directory() {
    let mut world = world();
    world.run(3000);
    assert_eq!(versions(&mut world), [6, 6, 1]);
    assert_eq!(world.core(3).replica(GROUP).expect("a replica").last().index, Index(0));
    let is_alive = |world: &mut World| world.core(1).nodes()[2].1;
    assert!(!is_alive(&mut world));

    world.core(3).directory_upgraded(ClusterVersion::NEWEST);
    world.run(3000);
    assert!(is_alive(&mut world));
    assert_eq!(versions(&mut world), [ClusterVersion::NEWEST.get(); 3]);
}

/// A gateway sends such a command as soon as all nodes support it, which is before they have promised to.
#[test]
fn new_command_waits_for_the_upgrade_of_its_group() {
    let mut world = world();
    world.run(3000);
    let Ok(Parsed::Write(write)) = parse(&["INCREX", "k"].map(Bytes::from), 0) else { panic!() };
    let write = session(client(1), 1, None, "k", &write, &world);
    let last = |world: &mut World| world.core(1).replica(GROUP).expect("a replica").last();
    let before = last(&mut world);
    let ticket = world.request(1, Target::Group(GROUP), RequestBody::Write(write));
    world.run(500);
    assert_eq!(last(&mut world), before);

    world.core(3).directory_upgraded(ClusterVersion::NEWEST);
    assert!(matches!(world.answer(1, ticket), Response::Reply(Reply::Array(_))));
}
