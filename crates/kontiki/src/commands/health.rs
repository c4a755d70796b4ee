//! The cluster's health on the command line: its part of `kontiki cluster status`, and `kontiki
//! cluster safe-to-stop`.

use std::fmt::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_client::Health;
use kontiki_node::condition_name;
use kontiki_terminal::Connector;
use kontiki_terminal::progress::print_stderr;

/// Interval between checks while a node is not safe to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until `node`, or the addressed node, can stop without making a group unavailable.
pub(super) fn await_safe_to_stop(
    connector: &Connector,
    node: Option<u64>,
    wait: Duration,
) -> Result<()> {
    let started = Instant::now();
    let id = node.map_or_else(|| connector.cluster_status().map(|status| status.node), Ok)?;
    let client = connector.admin_client()?;
    let mut reported = String::new();
    loop {
        let health = client
            .health()
            .map_err(|error| connector.connect_error(error))?
            .context("the node reports no health")?;
        let Some(node) = health.nodes.iter().find(|node| node.id == id) else {
            bail!("the cluster has no node {id}");
        };
        if node.safe_to_stop {
            println!("node {id} is safe to stop");
            return Ok(());
        }
        if started.elapsed() >= wait {
            let hints: String = health.advice.iter().flat_map(|hint| ["\nhint: ", hint]).collect();
            bail!("node {id} is not safe to stop: {}{hints}", node.stop_blocker);
        }
        if reported != node.stop_blocker {
            print_stderr(format_args!("waiting, because {}", node.stop_blocker));
            reported.clone_from(&node.stop_blocker);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Formats the verdict and its advice.
pub(super) fn verdict(health: &Health) -> String {
    let advice: String = health.advice.iter().flat_map(|line| ["- ", line, "\n"]).collect();
    format!("{}\n{advice}", health.summary)
}

/// Formats the nodes and groups. No line starts like those of the details, which scripts parse.
pub(super) fn table(health: &Health) -> String {
    let mut text = String::new();
    let has_zones = health.nodes.iter().any(|node| !node.zone.is_empty());
    let safe_heading = if has_zones { "SAFE TO STOP  ZONE" } else { "SAFE TO STOP" };
    let _ = writeln!(text, "\nNODE   {:<20}{:<10}{safe_heading}", "CONDITION", "VERSION");
    for node in &health.nodes {
        let condition = condition_name(node.condition());
        let version = if node.version.is_empty() { "?" } else { &node.version };
        let is_safe = if node.safe_to_stop { "yes" } else { "no" };
        let line = format!("{:<7}{condition:<20}{version:<10}{is_safe:<14}{}", node.id, node.zone);
        let _ = writeln!(text, "{}", line.trim_end());
    }
    let _ = writeln!(text, "\nGROUP  {:<20}LAG IN ENTRIES, BY NODE", "FAILURES TOLERATED");
    for group in &health.groups {
        let tolerated = match group.failures_tolerated {
            ..0 => "unavailable".to_owned(),
            count => count.to_string(),
        };
        let lags = group.replicas.iter().map(|replica| {
            let lag = replica.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
            format!("{}: {lag}{}", replica.node, if replica.voter { "" } else { " (learner)" })
        });
        let lags = lags.collect::<Vec<_>>().join("   ");
        let role = if group.id == 0 { "   (controller)" } else { "" };
        let _ = writeln!(text, "{:<7}{tolerated:<20}{lags}{role}", group.id);
    }
    text
}
