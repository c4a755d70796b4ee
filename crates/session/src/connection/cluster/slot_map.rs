//! The slot map in Redis Cluster format: `CLUSTER SLOTS`, `SHARDS`, `NODES` and `INFO`.
//!
//! A group is presented as a shard, with its leader as the master and its other voters as replicas.
//! A node hosts replicas of many groups but appears only once in `CLUSTER NODES`, so that reply
//! lists every node as the master of the ranges that it leads. If a group's leader is unknown, its
//! first node is listed as the master, which works because any node serves any slot.
//!
//! The replies to `SLOTS`, `SHARDS` and `NODES` are encoded once per routing table and cached.

use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use kontiki_resp::Protocol;
use kontiki_routing::{FIRST_GROUP, NodeInfo, RoutingTable};
use kontiki_types::{GroupId, NodeId, SLOTS, Slot};
use kontiki_values::Reply;

use crate::connection::reply::encode;
use crate::port::Port;

/// The cached slot map replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotMapKind {
    Slots,
    Shards,
    Nodes,
}

/// Returns a slot map reply encoded for `protocol`, from the cache if possible. `me` is the local
/// node.
pub(crate) fn encode_cached(
    map: SlotMapKind,
    routing: &RoutingTable,
    me: NodeId,
    port: Port,
    protocol: Protocol,
) -> Bytes {
    let encode_map = || {
        let mut bytes = BytesMut::new();
        encode::reply(&reply(map, routing, me, port), protocol, &mut bytes);
        bytes.freeze()
    };
    let kind = match map {
        SlotMapKind::Slots => 0,
        SlotMapKind::Shards => 2,
        SlotMapKind::Nodes => 4,
    };
    let kind = if port == Port::Tls { kind + 6 } else { kind };
    let cell = routing.encoded.0.get(kind + usize::from(protocol == Protocol::Resp3));
    cell.map_or_else(encode_map, |cached| cached.get_or_init(encode_map).clone())
}

pub(crate) fn reply(map: SlotMapKind, routing: &RoutingTable, me: NodeId, port: Port) -> Reply {
    match map {
        SlotMapKind::Slots => slots(routing, port),
        SlotMapKind::Shards => shards(routing, port),
        SlotMapKind::Nodes => Reply::Verbatim(nodes(routing, me, port).into()),
    }
}

/// Returns a node's Redis Cluster id: 40 hex digits, stable for the life of its data directory.
pub(crate) fn node_name(info: &NodeInfo) -> String {
    format!("{:016x}{:024x}", info.incarnation.0, info.id.0)
}

/// Returns a node's host and port for Redis clients. The port is 0 if it has none of this kind.
pub(crate) fn endpoint(info: &NodeInfo, port: Port) -> (&str, u16) {
    let address = port.address(info);
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (host, port.parse().unwrap_or(0))
}

/// Returns the contiguous slot ranges with their owners, in order.
fn slot_ranges(routing: &RoutingTable) -> Vec<(Slot, Slot, GroupId)> {
    match &routing.configuration {
        None => {
            let last = Slot::new(SLOTS - 1).unwrap_or_default();
            vec![(Slot::default(), last, FIRST_GROUP)]
        }
        Some(configuration) => configuration
            .runs()
            .filter_map(|(first, last, owner)| Some((first, last, owner?)))
            .collect(),
    }
}

/// Returns a group's known nodes, leader first. Dead nodes are omitted unless all are dead. If none
/// has a port of this kind, other nodes stand in, since any node serves any slot.
fn nodes_of(routing: &RoutingTable, group: GroupId, port: Port) -> Vec<&NodeInfo> {
    let placement = routing.groups.get(&group);
    let mut ids = placement.map(|placement| placement.nodes.clone()).unwrap_or_default();
    if ids.is_empty() {
        let desired = routing.configuration.as_ref().and_then(|known| known.group(group));
        ids = desired.map(|entry| entry.nodes.clone()).unwrap_or_default();
    }
    if let Some(leader) = placement.and_then(|placement| placement.leader) {
        ids.retain(|id| *id != leader);
        ids.insert(0, leader);
    }
    let has_port =
        |id: &&NodeId| routing.nodes.get(id).is_some_and(|(info, _)| port.exists_on(info));
    if !ids.iter().any(|id| has_port(&id)) {
        ids = routing.nodes.keys().copied().collect();
    }
    let known = ids.iter().filter(has_port).filter_map(|id| routing.nodes.get(id));
    let alive: Vec<&NodeInfo> =
        known.clone().filter(|(_, alive)| *alive).map(|(info, _)| info).collect();
    if alive.is_empty() { known.map(|(info, _)| info).collect() } else { alive }
}

/// Builds the `CLUSTER SLOTS` reply.
///
/// Some libraries (redis-py) classify a node as master or replica by its first appearance, and sum
/// `DBSIZE` and similar commands over the masters. Every leader must therefore first appear as a
/// master. So each leader's first range precedes all other ranges, and omits the replicas that are
/// leaders not listed yet. If any is omitted, that range is cut down to one slot.
fn slots(routing: &RoutingTable, port: Port) -> Reply {
    let runs: Vec<_> = slot_ranges(routing)
        .into_iter()
        .map(|(first, last, group)| (first, last, nodes_of(routing, group, port)))
        .collect();
    let leads = |node: NodeId| {
        runs.iter().any(|(_, _, nodes)| nodes.first().is_some_and(|first| first.id == node))
    };
    let mut masters: Vec<NodeId> = Vec::new();
    let (mut heads, mut rest) = (Vec::new(), Vec::new());
    for (first, last, nodes) in &runs {
        let Some((master, replicas)) = nodes.split_first() else { continue };
        if masters.contains(&master.id) {
            rest.push(range(*first, *last, nodes, port));
            continue;
        }
        let may_list = |info: &NodeInfo| masters.contains(&info.id) || !leads(info.id);
        let mut listed = vec![*master];
        listed.extend(replicas.iter().filter(|info| may_list(info)));
        match Slot::new(first.get() + 1).filter(|next| next <= last) {
            Some(next) if listed.len() < nodes.len() => {
                heads.push(range(*first, *first, &listed, port));
                rest.push(range(next, *last, nodes, port));
            }
            _ => heads.push(range(*first, *last, &listed, port)),
        }
        masters.push(master.id);
    }
    heads.append(&mut rest);
    if heads.is_empty() {
        // Some libraries (ioredis) close all their connections when they get an empty map.
        return Reply::Error("CLUSTERDOWN the slot map is not known yet".into());
    }
    Reply::Array(heads)
}

fn range(first: Slot, last: Slot, nodes: &[&NodeInfo], port: Port) -> Reply {
    let number = |slot: Slot| Reply::Integer(i64::from(slot.get()));
    let mut entry = vec![number(first), number(last)];
    entry.extend(nodes.iter().map(|info| {
        let (host, port) = endpoint(info, port);
        Reply::Array(vec![
            bulk(host),
            Reply::Integer(i64::from(port)),
            bulk(&node_name(info)),
            Reply::Array(Vec::new()),
        ])
    }));
    Reply::Array(entry)
}

fn shards(routing: &RoutingTable, port: Port) -> Reply {
    let runs = slot_ranges(routing);
    let mut groups: Vec<GroupId> = match &routing.configuration {
        None => vec![FIRST_GROUP],
        Some(configuration) => configuration.groups().map(|(id, _)| id).collect(),
    };
    groups.sort_unstable();
    let shards = groups.into_iter().map(|group| {
        let own = runs.iter().filter(|(_, _, owner)| *owner == group);
        let slots = own.flat_map(|(first, last, _)| [first, last]);
        let slots = slots.map(|slot| Reply::Integer(i64::from(slot.get()))).collect();
        let nodes = nodes_of(routing, group, port);
        let nodes = nodes.iter().map(|info| shard_node(routing, group, info, port)).collect();
        Reply::Map(vec![(bulk("slots"), Reply::Array(slots)), (bulk("nodes"), Reply::Array(nodes))])
    });
    Reply::Array(shards.collect())
}

fn shard_node(routing: &RoutingTable, group: GroupId, info: &NodeInfo, port: Port) -> Reply {
    let (host, _) = endpoint(info, port);
    let leads = routing.leader(group) == Some(info.id);
    let alive = routing.nodes.get(&info.id).is_some_and(|(_, alive)| *alive);
    let mut fields = vec![(bulk("id"), bulk(&node_name(info)))];
    // A client uses the port of its own kind, plain or TLS.
    for (name, port) in [("port", Port::Plain), ("tls-port", Port::Tls)] {
        if port.exists_on(info) {
            fields.push((bulk(name), Reply::Integer(i64::from(endpoint(info, port).1))));
        }
    }
    fields.extend([
        (bulk("ip"), bulk(host)),
        (bulk("endpoint"), bulk(host)),
        (bulk("role"), bulk(if leads { "master" } else { "replica" })),
        // Each group has its own log, so there is no such offset, but clients expect the field.
        (bulk("replication-offset"), Reply::Integer(0)),
        (bulk("health"), bulk(if alive { "online" } else { "failed" })),
    ]);
    Reply::Map(fields)
}

fn nodes(routing: &RoutingTable, me: NodeId, port: Port) -> String {
    let mut text = String::new();
    let has_port =
        |id: &NodeId| routing.nodes.get(id).is_some_and(|(info, _)| port.exists_on(info));
    // The client has reached this node, so this node has such a port. It stands in for leaders
    // without one.
    let led_by = |group| routing.leader(group).map(|id| if has_port(&id) { id } else { me });
    for (info, alive) in routing.nodes.values().filter(|(info, _)| port.exists_on(info)) {
        let mut flags = "master".to_owned();
        if info.id == me {
            flags.insert_str(0, "myself,");
        }
        if !alive {
            flags.push_str(",fail?");
        }
        write_node_line(routing, info, port, &flags, "-", *alive, &mut text);
        for (first, last, group) in slot_ranges(routing) {
            if led_by(group) == Some(info.id) {
                let _ = match first == last {
                    true => write!(text, " {first}"),
                    false => write!(text, " {first}-{last}"),
                };
            }
        }
        text.push('\n');
    }
    text
}

/// Writes a `CLUSTER NODES` line, without slots or a newline.
fn write_node_line(
    routing: &RoutingTable,
    info: &NodeInfo,
    port: Port,
    flags: &str,
    master: &str,
    alive: bool,
    out: &mut String,
) {
    let (host, port) = endpoint(info, port);
    let peers = info.grpc.rsplit_once(':').map_or("0", |(_, port)| port);
    let link = if alive { "connected" } else { "disconnected" };
    let _ = write!(
        out,
        "{} {host}:{port}@{peers} {flags} {master} 0 0 {} {link}",
        node_name(info),
        routing.epoch().0,
    );
}

/// Builds the `CLUSTER REPLICAS` reply: the nodes that replicate groups led by the named node.
pub(crate) fn replicas(routing: &RoutingTable, name: &[u8], port: Port) -> Reply {
    let mut known = routing.nodes.values().map(|(info, _)| info);
    let Some(master) = known.find(|info| node_name(info).as_bytes() == name) else {
        let name = String::from_utf8_lossy(name);
        return Reply::Error(format!("ERR Unknown node {name}").into());
    };
    let led = routing.groups.values().filter(|placement| placement.leader == Some(master.id));
    let mut ids: Vec<NodeId> = led.flat_map(|placement| placement.nodes.iter().copied()).collect();
    ids.sort_unstable();
    ids.dedup();
    let others = ids.iter().filter(|id| **id != master.id).filter_map(|id| routing.nodes.get(id));
    let lines = others.map(|(info, alive)| {
        let mut text = String::new();
        write_node_line(routing, info, port, "slave", &node_name(master), *alive, &mut text);
        Reply::Bulk(text.into())
    });
    Reply::Array(lines.collect())
}

/// Builds the `CLUSTER LINKS` reply from the live peers.
pub(crate) fn links(routing: &RoutingTable, me: NodeId) -> Reply {
    let peers = routing.nodes.values().filter(|(info, alive)| *alive && info.id != me);
    let links = peers.flat_map(|(info, _)| ["to", "from"].map(|direction| (direction, info)));
    let links = links.map(|(direction, info)| {
        Reply::Map(vec![
            (bulk("direction"), bulk(direction)),
            (bulk("node"), bulk(&node_name(info))),
            (bulk("events"), bulk(if direction == "to" { "w" } else { "r" })),
        ])
    });
    Reply::Array(links.collect())
}

/// Builds the `CLUSTER INFO` text.
pub(crate) fn info(routing: &RoutingTable) -> String {
    let (mut assigned, mut served) = (0, 0);
    let mut leaders = Vec::new();
    for (first, last, group) in slot_ranges(routing) {
        let count = u32::from(last.get() - first.get()) + 1;
        assigned += count;
        if let Some(leader) = routing.leader(group) {
            served += count;
            leaders.push(leader);
        }
    }
    leaders.sort_unstable();
    leaders.dedup();
    let state = if served == u32::from(SLOTS) { "ok" } else { "fail" };
    let fields = [
        ("cluster_state", state.to_owned()),
        ("cluster_slots_assigned", assigned.to_string()),
        ("cluster_slots_ok", served.to_string()),
        ("cluster_slots_pfail", "0".to_owned()),
        ("cluster_slots_fail", (assigned - served).to_string()),
        ("cluster_known_nodes", routing.nodes.len().to_string()),
        ("cluster_size", leaders.len().to_string()),
        ("cluster_current_epoch", routing.epoch().0.to_string()),
        ("cluster_my_epoch", routing.epoch().0.to_string()),
    ];
    fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}
