//! Tests of a single core, fed with hand-built peer frames.

use std::convert::Infallible;
use std::sync::Arc;

use kontiki_commands::command::Read;
use kontiki_raft::{Base, Body, Membership, Message, StableStorage, StorageSpace, WriteBatch};
use kontiki_routing::{RequestBody, Target};
use kontiki_types::{ClientId, Incarnation, Index, Member, Term};
use kontiki_values::Reply;

use super::*;
use crate::peer::{
    BootId, EventSetting, Forwarded, ForwardedAnswer, ForwardedId, ForwardedRequest, FrameBuilder,
    Gossip, Leaderships, LedGroup, LimitSetting,
};

const GROUP: GroupId = GroupId(7);

fn replica(id: u64) -> Member {
    Member::new(NodeId(1), Incarnation(1), ReplicaId(id))
}

fn node() -> Core {
    let me = NodeInfo { id: NodeId(1), incarnation: Incarnation(1), ..NodeInfo::default() };
    Core::new(CoreSettings::new(me, Vec::new()))
}

fn opened(replica: Member) -> RecoveredReplica {
    RecoveredReplica {
        group: GROUP,
        raft: Config::new(replica),
        recovered: Recovered::default(),
        applied: LogId::ZERO,
        cluster_version: ClusterVersion::NEWEST,
        log_time: LogTime(0),
        next_due: None,
        seed: 1,
    }
}

/// Sends a heartbeat from a remote leader to the local replica `to`. Returns the replicas created
/// in response.
fn created_for(core: &mut Core, to: Member) -> Vec<Member> {
    let from = Member::new(NodeId(2), Incarnation(2), ReplicaId(1));
    let body = Body::Heartbeat { session: 1, commit: Index(0), round: 1 };
    let mut frame = FrameBuilder::default();
    frame.raft(GROUP, &Message { from, to, term: Term(1), body });
    core.receive(from.node, frame.take(LogTime(0)).unwrap()).unwrap();
    let created = |effect| match effect {
        Effect::Create { member, .. } => Some(member),
        _ => None,
    };
    effects(core).into_iter().filter_map(created).collect()
}

fn effects(core: &mut Core) -> Vec<Effect> {
    let mut effects = Vec::new();
    core.flush(&mut effects);
    effects
}

fn frames(core: &mut Core) -> impl Iterator<Item = (NodeId, Bytes)> + use<> {
    effects(core).into_iter().filter_map(|effect| match effect {
        Effect::Send { to, frame } => Some((to, frame)),
        _ => None,
    })
}

/// Otherwise, after a crash, the old replica's log records would be mistaken for the new one's.
#[test]
fn replacement_is_created_only_after_close() {
    let mut core = node();
    core.open(opened(replica(1))).unwrap();
    core.remove(GROUP, replica(5));
    core.remove(GROUP, replica(1));
    let removed = |effect: &Effect| match effect {
        Effect::Removed { member, .. } => Some(*member),
        _ => None,
    };
    assert_eq!(effects(&mut core).iter().filter_map(removed).collect::<Vec<_>>(), [replica(1)]);
    assert_eq!(created_for(&mut core, replica(9)), []);
    core.close(GROUP, ReplicaId(1));
    assert_eq!(created_for(&mut core, replica(1)), []);
    assert_eq!(created_for(&mut core, replica(9)), [replica(9)]);
}

/// Creates a node without replicas, which knows that node 2 leads a group on nodes 2 and 3.
fn gateway() -> Core {
    let mut core = node();
    for (from, leads) in [(2, true), (3, false)] {
        let boot_id = BootId { incarnation: Incarnation(from), boot: 1 };
        let group = LedGroup { group: GROUP, term: Term(1), voters: vec![NodeId(2), NodeId(3)] };
        let groups = if leads { vec![group] } else { Vec::new() };
        let mut frame = FrameBuilder::default();
        frame.leaderships(&Leaderships { boot_id, from: 0, to: 1, groups });
        core.receive(NodeId(from), frame.take(LogTime(0)).unwrap()).unwrap();
    }
    core
}

/// The later read may have been executed first, on an older state.
#[test]
fn read_is_repeated_if_answers_may_be_out_of_order() {
    let is_delivered = |core: &mut Core, (from, number): (u64, u64), forwarded_id: ForwardedId| {
        let mut frame = FrameBuilder::default();
        frame.answer(forwarded_id, &ForwardedAnswer::Numbered(number, Reply::Nil));
        core.set_time(Instant(core.context.now.0 + 1), LogTime(0));
        core.receive(NodeId(from), frame.take(LogTime(0)).unwrap()).unwrap();
        core.context.effects.drain(..).any(|effect| matches!(effect, Effect::Answer { .. }))
    };
    for (second, is_in_order) in [((2, 6), true), ((2, 4), false), ((3, 6), false)] {
        let mut core = gateway();
        let forwarded_ids = [0, 1].map(|ticket| {
            let read = RequestBody::Read(Read::Versions { keys: vec!["k".into()] });
            core.request(Target::Group(GROUP), Caller { connection: 1, ticket }, read);
            take_forwarded(&mut core).1
        });
        assert!(is_delivered(&mut core, (2, 5), forwarded_ids[0]));
        assert_eq!(is_delivered(&mut core, second, forwarded_ids[1]), is_in_order, "{second:?}");
        if !is_in_order {
            let (_, repeated) = take_forwarded(&mut core);
            assert!(is_delivered(&mut core, second, repeated), "{second:?}");
        }
    }
}

/// The known leader may be stale, and the next leader's announcement may be lost.
#[test]
fn blocked_client_tries_next_node() {
    let mut core = gateway();
    block_on_key(&mut core);
    let (first, forwarded_id) = take_forwarded(&mut core);
    assert_eq!(first, NodeId(2));
    let mut frame = FrameBuilder::default();
    frame.answer(forwarded_id, &ForwardedAnswer::NotHere(None));
    core.receive(first, frame.take(LogTime(0)).unwrap()).unwrap();
    core.set_time(Instant(0) + GroupConfig::default().retry_interval, LogTime(0));
    core.tick();
    assert_eq!(take_forwarded(&mut core), (NodeId(3), forwarded_id));
}

/// A leader sends no heartbeats to a node outside its group, so only a follower may look alive.
#[test]
fn blocked_client_tries_suspected_leader() {
    let mut core = gateway();
    core.set_time(Instant(60_000_000), LogTime(0));
    core.context.nodes.record_contact(NodeId(3), LogTime(0), core.context.now);
    block_on_key(&mut core);
    assert_eq!(take_forwarded(&mut core).0, NodeId(2));
}

/// The new leader was elected behind a partition, so it is neither known nor believed to be alive.
#[test]
fn rejected_blocked_client_requests_gossip_from_suspected_peer() {
    let mut core = gateway();
    core.on_node_info(
        NodeId(2),
        NodeInfo { id: NodeId(4), cluster_version: ClusterVersion::NEWEST, ..NodeInfo::default() },
    );
    core.tick();
    block_on_key(&mut core);
    let (stale_leader, forwarded_id) = take_forwarded(&mut core);
    core.on_forwarded_answer(stale_leader, forwarded_id, ForwardedAnswer::NotHere(None));
    core.set_time(Instant(0) + GroupConfig::default().retry_interval, LogTime(0));
    core.tick();
    let mut recipients = Vec::new();
    for (to, frame) in frames(&mut core) {
        let (_, mut frame) = Frame::open(frame).unwrap();
        while let Some(message) = frame.next_message().unwrap() {
            recipients.extend(matches!(message, PeerMessage::Gossip(_)).then_some(to));
        }
    }
    assert_eq!(recipients, [NodeId(4)]);
}

#[test]
fn blocked_client_retries_full_local_queue() {
    let mut core = node();
    core.config.waiting_max = 1;
    let membership = Arc::new(Membership::new([replica(1)], []));
    let base = Base { id: LogId::ZERO, membership, membership_id: LogId::ZERO };
    let recovered = Recovered { base: Some(base), ..Recovered::default() };
    core.open(RecoveredReplica { recovered, ..opened(replica(1)) }).unwrap();
    for _ in 0..10 {
        run_until_idle(&mut core);
        core.set_time(core.next_deadline(), LogTime(0));
        core.tick();
    }
    assert!(core.context.replicas.leads(GROUP));
    let forwarded_id =
        ForwardedId { boot_id: BootId { incarnation: Incarnation(2), boot: 1 }, number: 1 };
    let register_remote = |core: &mut Core, read: Read| {
        let mut bytes = Vec::new();
        read.encode(&mut bytes);
        let body = ForwardedRequest::Read(bytes.into());
        let mut frame = FrameBuilder::default();
        frame.request(&Forwarded { forwarded_id, group: GROUP, wait_ms: 0, what: body });
        core.receive(NodeId(2), frame.take(LogTime(0)).unwrap()).unwrap();
        run_until_idle(core)
    };
    let query_caller = register_remote(&mut core, wait_read(&["LPOP", "k"])).unwrap();
    let no_elements = Reply::Array(vec![Reply::Integer(0)]);
    core.answered(vec![(query_caller, Response::Reply(no_elements))]);

    block_on_key(&mut core);
    assert_eq!(run_until_idle(&mut core), None);
    register_remote(&mut core, wait_read(&[]));
    core.set_time(core.context.now + GroupConfig::default().retry_interval, LogTime(0));
    core.tick();
    assert!(run_until_idle(&mut core).is_some());
}

/// A log whose writes are durable immediately.
struct NullStorage;

impl StableStorage<Bytes> for NullStorage {
    type Error = Infallible;

    fn write_and_sync(&mut self, _: &[(GroupId, WriteBatch<Bytes>)]) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Persists the node's log until it is idle. Returns the caller of a state query, if one was
/// issued.
fn run_until_idle(core: &mut Core) -> Option<Caller> {
    let mut caller = None;
    loop {
        let effects = effects(core);
        if effects.is_empty() {
            return caller;
        }
        for effect in effects {
            match effect {
                Effect::Persist { group, batch } => {
                    let (mut batches, mut receipts) = (vec![(group, batch)], Vec::new());
                    kontiki_raft::persist(&mut NullStorage, &mut batches, &mut receipts).unwrap();
                    receipts
                        .into_iter()
                        .for_each(|(group, receipt)| core.persisted(group, receipt));
                }
                Effect::Query { reads, .. } => caller = reads.first().map(|read| read.caller),
                _ => {}
            }
        }
    }
}

/// Builds the registration of a client blocked on `command`, or its cancellation if `command` is
/// empty.
fn wait_read(command: &[&'static str]) -> Read {
    let args: Vec<Bytes> = command.iter().map(|arg| Bytes::from_static(arg.as_bytes())).collect();
    let attempts = kontiki_commands::command::parse(&args, 0).into_iter().collect();
    Read::Wait { client: ClientId::default(), since: LogTime(0), is_new: true, attempts }
}

fn block_on_key(core: &mut Core) {
    let caller = Caller { connection: 1, ticket: 1 };
    core.request(Target::Group(GROUP), caller, RequestBody::Read(wait_read(&["LPOP", "k"])));
}

/// Returns the recipient and the id of the request that the node has just forwarded.
fn take_forwarded(core: &mut Core) -> (NodeId, ForwardedId) {
    for (to, frame) in frames(core) {
        let (_, mut frame) = Frame::open(frame).unwrap();
        while let Some(message) = frame.next_message().unwrap() {
            if let PeerMessage::Request(request) = message {
                return (to, request.forwarded_id);
            }
        }
    }
    panic!("no request was forwarded");
}

#[test]
fn disk_space_change_across_restart_is_seen() {
    let mut core = node();
    let other = Member::new(NodeId(2), Incarnation(2), ReplicaId(1));
    let membership = Arc::new(Membership::new(vec![replica(1), other], Vec::new()));
    let base = Base { id: LogId::ZERO, membership, membership_id: LogId::ZERO };
    let recovered = Recovered { base: Some(base), ..Recovered::default() };
    core.open(RecoveredReplica { recovered, ..opened(replica(1)) }).unwrap();
    for (boot, space) in [
        (1, StorageSpace::Enough),
        (1, StorageSpace::Reserved),
        // The node restarts with its disk space freed.
        (2, StorageSpace::Enough),
        (3, StorageSpace::Reserved),
    ] {
        let boot_id = BootId { incarnation: Incarnation(2), boot };
        core.context.nodes.record_contact(NodeId(2), LogTime(0), core.context.now);
        core.on_gossip(
            NodeId(2),
            Gossip {
                boot_id,
                epoch: None,
                led: 0,
                log_time: LogTime(0),
                your_boot_id: BootId::default(),
                your_led: 0,
                space,
                publish_count: 0,
                events: EventSetting::default(),
                limit: LimitSetting::default(),
                keys: None,
                publish_count_before_restart: None,
            },
        );
        assert_eq!(core.context.replicas.get_mut(GROUP).unwrap().raft().storage_space(), space);
    }
}
