//! Tests of writes rejected on a full disk, and of later writes on the same connection.

use bytes::Bytes;
use kontiki_commands::command::strings::Append;
use kontiki_raft::StorageSpace;
use kontiki_routing::{Failure, RequestBody, Response, Target};
use kontiki_types::GroupId;
use kontiki_values::Reply;

use crate::world::{World, client, get, session, set};

const GROUP_1: Target = Target::Group(GroupId(1));

#[test]
fn rejected_writes_have_no_effect_and_delay_no_later_one() {
    let mut world = World::new(3, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    let leader = world.leader(1).expect("a leader");
    for node in 1..=3 {
        let append = |seq: u64, world: &World| {
            let value = Bytes::from(format!("{seq};"));
            let write = Append { key: Bytes::from_static(b"k"), value }.into();
            RequestBody::Write(session(client(node), seq, None, "k", &write, world))
        };
        let reset = set(client(100 + node), 1, "k", "", &world);
        let ticket = world.request(node, GROUP_1, RequestBody::Write(reset));
        assert!(matches!(world.answer(node, ticket), Response::Reply(Reply::Ok)));

        let request = append(1, &world);
        let ticket = world.request(node, GROUP_1, request);
        assert!(matches!(world.answer(node, ticket), Response::Reply(_)));
        world.core(leader).set_storage_space(StorageSpace::Reserved);
        for seq in 2..4 {
            let request = append(seq, &world);
            let ticket = world.request(node, GROUP_1, request);
            let answer = world.answer(node, ticket);
            assert!(matches!(answer, Response::Failed(Failure::StorageFull)), "{answer:?}");
        }
        world.core(leader).set_storage_space(StorageSpace::Enough);
        let start = world.now;
        let tickets = [4, 5].map(|seq| {
            let request = append(seq, &world);
            world.request(node, GROUP_1, request)
        });
        for ticket in tickets {
            let answer = world.answer(node, ticket);
            assert!(matches!(answer, Response::Reply(Reply::Integer(_))), "{answer:?}");
        }
        assert!(world.now.since(start).as_millis() < 100, "{:?}", world.now.since(start));
        let ticket = world.request(node, GROUP_1, get("k"));
        let answer = world.answer(node, ticket);
        assert!(
            matches!(&answer, Response::Reply(Reply::Bulk(all)) if all == "1;4;5;"),
            "{answer:?}"
        );
    }
}
