//! `kontiki cluster`: the dispatch of its verbs, and membership changes.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kontiki_client::blocking::Client;
use kontiki_client::{
    AddNode, Change, ClusterStatus, DrainNode, EnableSharding, JoinGroup, LeaveGroup, Members,
    MoveSlots, NodeStatus, Rebalance,
};
use kontiki_terminal::{Connector, client_error};
use serde_json::json;

use crate::cli::{ClusterArgs, ClusterCommand, CordonArgs, PauseArgs, ReplicaArgs};
use crate::commands::{decommission, health, reshard, status};
use crate::connect::connect;

/// Minimum timeout of a membership change, which may have to send a full snapshot to a new replica.
const CHANGE_TIME_MIN: Duration = Duration::from_secs(660);

/// Interval between checks that a group has a leader during a membership change.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout and polling interval for a node's new incarnation to become known to its peers.
const INCARNATION_TIMEOUT: Duration = Duration::from_secs(15);
const INCARNATION_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn run(args: &ClusterArgs) -> Result<()> {
    match &args.command {
        ClusterCommand::Status { watch, json, address } => {
            if *watch {
                status::watch(&address.connector()?)
            } else {
                status::print(&address.connector()?, *json)
            }
        }
        ClusterCommand::SafeToStop { node, wait, address } => {
            if let (None, Some(addr), Some(_)) = (node, &address.addr, &address.config) {
                eprintln!(
                    "warning: checking the node at {addr}, since --addr overrides --config\
                     \nhint: pass --node with the id of the node to stop"
                );
            }
            health::await_safe_to_stop(&address.connector()?, *node, Duration::from_secs(*wait))
        }
        ClusterCommand::Transfer { group, to, json, address } => {
            let client = connect(address)?;
            let leader = client.transfer(*group, *to).map_err(client_error)?;
            if *json {
                println!("{}", json!({ "group": group, "leader": leader }));
            } else {
                println!("group {group} is led by node {leader}");
            }
            if client.cluster_status().is_ok_and(|status| status.groups.len() > 1) {
                eprintln!(
                    "note: a sharded store balances its leaders, and may undo this within a second\n\
                     hint: `kontiki cluster cordon --node ID` keeps all leaders off a node"
                );
            }
            Ok(())
        }
        ClusterCommand::Cordon(args) => set_cordoned(args, true),
        ClusterCommand::Uncordon(args) => set_cordoned(args, false),
        ClusterCommand::Pause(args) => set_paused(args, true),
        ClusterCommand::Resume(args) => set_paused(args, false),
        ClusterCommand::AddReplica(args) => change_membership(args, Client::add_replica),
        ClusterCommand::RemoveReplica(args) => change_membership(args, Client::remove_replica),
        ClusterCommand::Readmit { node, json, address } => {
            readmit(*node, *json, &address.connector()?)
        }
        ClusterCommand::Slots { json, address } => reshard::print_slots(&connect(address)?, *json),
        ClusterCommand::Query { epoch, json, address } => {
            reshard::print_configuration(&connect(address)?, *epoch, *json)
        }
        ClusterCommand::Join { group, nodes, options } => {
            let (group, nodes) = (*group, nodes.clone());
            reshard::run(Change::Join(JoinGroup { group, nodes }), options)
        }
        ClusterCommand::Leave { group, options } => {
            reshard::run(Change::Leave(LeaveGroup { group: *group }), options)
        }
        ClusterCommand::Move { slots, to, options } => {
            let ranges = reshard::parse_ranges(slots)?;
            reshard::run(Change::Move(MoveSlots { ranges, to: *to }), options)
        }
        ClusterCommand::EnableSharding { yes, options } => {
            if !confirm_sharding(*yes, options.json)? {
                bail!("nothing was changed");
            }
            reshard::run(Change::EnableSharding(EnableSharding {}), options)
        }
        ClusterCommand::Rebalance { options } => {
            reshard::run(Change::Rebalance(Rebalance {}), options)
        }
        ClusterCommand::AddNode { id, options } => {
            reshard::run(Change::AddNode(AddNode { node: *id }), options)
        }
        ClusterCommand::Drain { id, options } => {
            reshard::run(Change::Drain(DrainNode { node: *id }), options)
        }
        ClusterCommand::RemoveNode { id, options } => decommission::remove_node(*id, options),
        ClusterCommand::Resize { nodes, options } => decommission::resize(*nodes, options),
    }
}

fn set_cordoned(CordonArgs { id, json, address }: &CordonArgs, is_cordoned: bool) -> Result<()> {
    let connector = address.connector()?;
    // Reports a wrong address with its hints.
    connector.cluster_status()?;
    connector.admin_client()?.set_cordoned(*id, is_cordoned).map_err(client_error)?;
    if *json {
        println!("{}", json!({ "node": id, "cordoned": is_cordoned }));
    } else {
        println!("node {id} is {}", if is_cordoned { "cordoned" } else { "uncordoned" });
    }
    Ok(())
}

fn set_paused(PauseArgs { json, address }: &PauseArgs, is_paused: bool) -> Result<()> {
    let connector = address.connector()?;
    connector.cluster_status()?;
    connector.admin_client()?.set_moves_paused(is_paused).map_err(client_error)?;
    if *json {
        println!("{}", json!({ "paused": is_paused }));
    } else {
        println!("automatic moves are {}", if is_paused { "paused" } else { "resumed" });
    }
    Ok(())
}

/// Warns that sharding is irreversible, and asks for confirmation on a terminal.
fn confirm_sharding(confirmed: bool, is_json: bool) -> Result<bool> {
    if confirmed {
        return Ok(true);
    }
    let is_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if is_terminal || !is_json {
        eprintln!(
            "Sharding cannot be undone. Commands on keys of several groups, such as MSET, RENAME \
             and MULTI, are slower in a sharded store. To only add replicas, use `kontiki \
             cluster add-replica`, which needs no sharding."
        );
    }
    if !is_terminal {
        return Ok(true);
    }
    eprint!("Shard the store? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Waits until all live nodes know the node's current incarnation. Returns the cluster status and
/// that incarnation.
fn await_incarnation(node: u64, connector: &Connector) -> Result<(ClusterStatus, u64)> {
    let deadline = Instant::now() + INCARNATION_TIMEOUT;
    loop {
        let mut status = connector.cluster_status()?;
        let fetch_status = |info: &NodeStatus| connector.at(&info.grpc).cluster_status();
        // The node itself has just started, and may not know yet which of its peers are up.
        if status.node == node {
            let mut peers = status.nodes.iter().filter(|info| info.alive && info.id != node);
            status = peers.find_map(|info| fetch_status(info).ok()).unwrap_or(status);
        }
        let is_sole_voter = status.groups.iter().any(|group| group.voters == [node]);
        let incarnation_in = |status: &ClusterStatus| {
            let info = status.nodes.iter().find(|info| info.id == node && info.alive);
            info.map(|info| info.incarnation)
        };
        let own_incarnation = status.nodes.iter().find(|info| info.id == node).and_then(|info| {
            fetch_status(info)
                .ok()
                .filter(|reported| reported.node == node)
                .and_then(|reported| incarnation_in(&reported))
        });
        let others = status.nodes.iter().filter(|info| info.alive && info.id != node);
        let mut reported =
            others.map(|info| fetch_status(info).ok().as_ref().and_then(incarnation_in));
        if let Some(incarnation) = own_incarnation
            && (status.node != node || is_sole_voter)
            && reported.all(|reported| reported == Some(incarnation))
        {
            return Ok((status, incarnation));
        }
        if Instant::now() >= deadline {
            bail!(
                "node {node} is down, or not yet known to all nodes\nhint: start it first, on an \
                 empty directory: kontiki node --id {node} --dir DIR --listen HOST:PORT --join {}",
                connector.addr
            );
        }
        std::thread::sleep(INCARNATION_POLL_INTERVAL);
    }
}

/// Replaces the node's old incarnation with its new one in every group where the old one is a
/// voter.
fn readmit(node: u64, json: bool, address: &Connector) -> Result<()> {
    let (status, incarnation) = await_incarnation(node, address)?;
    // A node only knows the groups that it has replicas of, so query all nodes.
    let mut groups: BTreeMap<u32, String> = BTreeMap::new();
    for peer in status.nodes.iter().filter(|peer| peer.alive && peer.id != node) {
        let Ok(peer_status) = address.at(&peer.grpc).cluster_status() else { continue };
        for group in peer_status.groups {
            let mut voters = group.voters.iter().zip(&group.voter_incarnations);
            // A learner is left over from an interrupted readmit.
            if voters.any(|(voter, voter_incarnation)| {
                *voter == node && *voter_incarnation != incarnation
            }) || group.learners.contains(&node)
            {
                groups.insert(group.id, peer.grpc.clone());
            }
        }
    }
    for (group, addr) in &groups {
        let connector = address.at(addr).with_min_timeout(CHANGE_TIME_MIN);
        let voters = admit(*group, node, incarnation, &connector)?;
        if !json {
            println!("group {group}: node {node} is a voter again; voters {voters:?}");
        }
    }
    if json {
        let groups: Vec<_> = groups.keys().collect();
        println!(
            "{}",
            json!({ "node": node, "incarnation": format!("{incarnation:016x}"), "groups": groups })
        );
    } else if groups.is_empty() {
        println!("nothing to readmit: no group lists an old data directory of node {node}");
    }
    Ok(())
}

/// Adds a replica for this incarnation of the node, and returns the new voters. Retries, because
/// the lost incarnation may have been the leader, in which case an election must happen first.
fn admit(group: u32, node: u64, incarnation: u64, connector: &Connector) -> Result<Vec<u64>> {
    let deadline = Instant::now() + INCARNATION_TIMEOUT;
    loop {
        let added = connector
            .connect()
            .and_then(|client| client.add_replica(group, node).map_err(client_error));
        let error = match added {
            Ok(members) => return Ok(members.voters),
            Err(error) => error,
        };
        // The change may have been committed despite the error.
        let group_status = connector.cluster_status().ok().and_then(|status| {
            let mut groups = status.groups.into_iter();
            groups.find(|group_status| group_status.id == group)
        });
        if let Some(group_status) = group_status
            && group_status.voters.iter().zip(&group_status.voter_incarnations).any(
                |(voter, voter_incarnation)| *voter == node && *voter_incarnation == incarnation,
            )
        {
            return Ok(group_status.voters);
        }
        if Instant::now() >= deadline {
            return Err(error);
        }
        std::thread::sleep(INCARNATION_POLL_INTERVAL);
    }
}

fn change_membership(
    args: &ReplicaArgs,
    apply: fn(&Client, u32, u64) -> Result<Members, kontiki_client::Error>,
) -> Result<()> {
    let connector = args.address.connector()?;
    let call_timeout = args.address.call_timeout();
    let client = connector.clone().with_min_timeout(CHANGE_TIME_MIN).connect()?;
    let (group, node) = (args.group, args.node);
    let (sender, changed) = channel();
    // If the group has no quorum, the thread is abandoned when the process exits.
    std::thread::spawn(move || sender.send(apply(&client, group, node)));
    let mut leader_seen_at = Instant::now();
    let members = loop {
        match changed.recv_timeout(LEADER_POLL_INTERVAL) {
            Ok(changed) => break changed.map_err(client_error)?,
            Err(_) if has_leader(&connector, group) => leader_seen_at = Instant::now(),
            Err(_) if leader_seen_at.elapsed() >= call_timeout => bail!(
                "group {group} has no majority: it has had no leader for {:.0} s, so the change \
                 was not made, but may still take effect when quorum returns\nhint: start the \
                 nodes that are down. If a majority of their data directories is permanently \
                 lost, `kontiki recover-with-loss` recovers the data of the survivors",
                leader_seen_at.elapsed().as_secs_f64()
            ),
            Err(_) => {}
        }
    };
    if args.json {
        let Members { voters, learners } = members;
        println!("{}", json!({ "group": args.group, "voters": voters, "learners": learners }));
    } else {
        println!("group {} has voters {:?}", args.group, members.voters);
    }
    Ok(())
}

/// Returns whether the group has a leader, according to the first node that has a replica of it.
fn has_leader(connector: &Connector, group: u32) -> bool {
    let Ok(status) = connector.cluster_status() else { return false };
    let leader = |status: &ClusterStatus| {
        let group_status = status.groups.iter().find(|group_status| group_status.id == group);
        group_status.map(|group_status| group_status.leader != 0)
    };
    let others = status.nodes.iter().filter(|node| node.alive && node.id != status.node);
    let others = others.filter_map(|node| connector.at(&node.grpc).cluster_status().ok());
    leader(&status).or_else(|| others.filter_map(|status| leader(&status)).next()).unwrap_or(true)
}
