//! Configurations built directly from their encoding, which would take a controller many steps to
//! reach.

use kontiki_routing::RoutingTable;
use kontiki_shard::Configuration;
use kontiki_types::{GroupId, NodeId, SLOTS};

/// Returns a configuration in which `groups` own equal, consecutive shares of the slots, except for
/// the overrides in `overrides`. Every group is placed on `nodes`.
pub fn configuration(
    epoch: u64,
    groups: &[GroupId],
    nodes: &[NodeId],
    overrides: &[(u16, GroupId)],
) -> Configuration {
    let mut out = vec![2];
    put_varint(&mut out, epoch);
    put_varint(&mut out, groups.len() as u64);
    for group in groups {
        put_varint(&mut out, u64::from(group.0));
        put_varint(&mut out, 1);
        put_varint(&mut out, nodes.len() as u64);
        nodes.iter().for_each(|node| put_varint(&mut out, node.0));
        out.push(0);
    }
    let share = usize::from(SLOTS).div_ceil(groups.len());
    let mut owners: Vec<GroupId> =
        (0..usize::from(SLOTS)).map(|slot| groups[slot / share]).collect();
    for &(slot, group) in overrides {
        owners[usize::from(slot)] = group;
    }
    let runs: Vec<_> = owners.chunk_by(|owner, next| owner == next).collect();
    put_varint(&mut out, runs.len() as u64);
    for run in runs {
        put_varint(&mut out, run.len() as u64);
        out.push(1);
        put_varint(&mut out, u64::from(run[0].0));
    }
    // No removed nodes.
    put_varint(&mut out, 0);
    Configuration::from_bytes(&out).expect("a configuration")
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Returns a routing table's epoch as an integer.
pub fn epoch(table: &RoutingTable) -> u64 {
    table.epoch().0
}
