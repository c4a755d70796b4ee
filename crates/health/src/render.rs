//! The health verdict as JSON, as metrics, and as the reason why a node is not ready.

use std::fmt::Write;

use kontiki_net::proto::{Condition, HealthResponse};
use kontiki_replica::membership::PlacementPlanner;
use serde_json::{Value, json};

use crate::{sickness, text};

/// Returns a condition's name in JSON and status output, such as `catching-up`.
pub fn condition_name(condition: Condition) -> String {
    let name = condition.as_str_name().trim_start_matches("CONDITION_");
    name.to_ascii_lowercase().replace('_', "-")
}

/// Returns the verdict as `/health` and `kontiki cluster status --json` print it.
pub fn health_json(health: &HealthResponse) -> Value {
    let nodes = health.nodes.iter().map(|node| {
        json!({
            "id": node.id,
            "version": Some(&node.version).filter(|version| !version.is_empty()),
            "zone": Some(&node.zone).filter(|zone| !zone.is_empty()),
            "condition": condition_name(node.condition()),
            "safe_to_stop": node.safe_to_stop,
            "stop_blocker": Some(&node.stop_blocker).filter(|reason| !reason.is_empty()),
        })
    });
    let groups = health.groups.iter().map(|group| {
        let replicas = group.replicas.iter().map(|replica| {
            json!({
                "node": replica.node,
                "voter": replica.voter,
                "condition": condition_name(replica.condition()),
                "lag": replica.lag,
            })
        });
        json!({
            "id": group.id,
            "leader": Some(group.leader).filter(|leader| *leader != 0),
            "failures_tolerated": group.failures_tolerated,
            "reconfiguring": group.reconfiguring,
            "replicas": replicas.collect::<Vec<_>>(),
        })
    });
    json!({
        "summary": health.summary,
        "failures_tolerated": health.failures_tolerated,
        "advice": health.advice,
        "nodes": nodes.collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
    })
}

/// Returns why the node `id` is not healthy, if it is not. Sickness does not count, since a sick
/// node is ready if no other is better.
pub fn fault(health: &HealthResponse, id: u64) -> Option<String> {
    let condition = health.nodes.iter().find(|node| node.id == id)?.condition();
    (condition != Condition::Healthy && !sickness::is_sick(condition))
        .then(|| format!("the node {}", text::predicate(condition)))
}

/// Renders the metrics of automatic moves in the OpenMetrics text format.
#[doc(hidden)]
pub fn move_metrics(planner: &PlacementPlanner) -> String {
    let (mut page, blocked) = (String::new(), planner.blocked_moves());
    let mut gauge = |name, help, series| write_gauge(&mut page, name, help, series);
    gauge(
        "moves_paused",
        "1 if an operator has paused the automatic moves",
        single(planner.roster().is_paused().into()),
    );
    let kinds = [("repair", blocked.has_repair), ("reshard", blocked.has_reshard)];
    gauge(
        "moves_blocked",
        "1 if a repair or resharding waits for a node or for disk space",
        kinds.map(|(kind, value)| (format!("{{kind=\"{kind}\"}}"), value.into())).into(),
    );
    page
}

/// Renders the metrics of the node `id` in the OpenMetrics text format.
pub fn metrics(health: &HealthResponse, id: u64) -> String {
    let mut page = String::new();
    let mut gauge = |name, help, series| write_gauge(&mut page, name, help, series);
    gauge(
        "failures_tolerated",
        "Further node failures that every group survives; negative if a group is unavailable",
        single(health.failures_tolerated.into()),
    );
    let groups = health.groups.iter();
    gauge(
        "group_failures_tolerated",
        "Further node failures that a group survives; negative if it is unavailable",
        groups
            .map(|it| (format!("{{group=\"{}\"}}", it.id), it.failures_tolerated.into()))
            .collect(),
    );
    let is_safe = health.nodes.iter().any(|node| node.id == id && node.safe_to_stop);
    gauge(
        "safe_to_stop",
        "1 if every group keeps its majority without this node",
        single(is_safe.into()),
    );
    let down = health.nodes.iter().filter(|node| node.condition() == Condition::Down);
    gauge(
        "peers_unreachable",
        "Nodes that do not respond to this node",
        single(down.count() as i64),
    );
    let sick = health.nodes.iter().flat_map(|node| {
        sickness::CONDITIONS.map(|(_, cause)| {
            let labels = format!("{{node=\"{}\",cause=\"{}\"}}", node.id, condition_name(cause));
            (labels, i64::from(node.condition() == cause))
        })
    });
    gauge("node_sick", "1 if a node responds, but has this fault", sick.collect());
    let lags = health.groups.iter().flat_map(|group| {
        let replicas = group.replicas.iter().filter(|replica| replica.voter);
        replicas.filter_map(|replica| {
            let labels = format!("{{group=\"{}\",node=\"{}\"}}", group.id, replica.node);
            Some((labels, replica.lag?.cast_signed()))
        })
    });
    gauge(
        "replica_lag_entries",
        "Committed entries that are not durable on a voter",
        lags.collect(),
    );
    page
}

fn write_gauge(page: &mut String, name: &str, help: &str, series: Vec<(String, i64)>) {
    // Writing to a string cannot fail.
    let _ = writeln!(page, "# HELP kontiki_{name} {help}\n# TYPE kontiki_{name} gauge");
    for (labels, value) in series {
        let _ = writeln!(page, "kontiki_{name}{labels} {value}");
    }
}

fn single(value: i64) -> Vec<(String, i64)> {
    vec![(String::new(), value)]
}
