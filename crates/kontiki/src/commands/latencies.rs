//! The latencies in `kontiki cluster status`, which reveal a node that is slow but not sick.

use std::fmt::Write;

use kontiki_net::proto::NodeLatencies;
use serde_json::{Value, json};

/// Formats a row for each node, or nothing if none reports.
pub(super) fn table(nodes: &[NodeLatencies]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let mut text = String::from("NODE   DISK SYNC   LONGEST PAUSE   ROUND TRIP, BY PEER\n");
    for node in nodes {
        let sync = sync_micros(node).map_or_else(|| "?".to_owned(), millis);
        let links = node.round_trips.iter().map(|it| format!("{}: {}", it.peer, millis(it.micros)));
        let links = links.collect::<Vec<_>>().join("   ");
        let line = format!("{:<7}{sync:<12}{:<16}{links}", node.node, millis(node.pause_micros));
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text + "\n"
}

pub(super) fn json(node: &NodeLatencies) -> Value {
    let round_trips = node.round_trips.iter().map(|it| (it.peer.to_string(), it.micros));
    json!({
        "sync_micros": sync_micros(node),
        "pause_micros": node.pause_micros,
        "round_trip_micros": round_trips.collect::<Value>(),
    })
}

fn sync_micros(node: &NodeLatencies) -> Option<u64> {
    Some(node.sync_micros).filter(|micros| *micros > 0)
}

fn millis(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1000.0)
}
