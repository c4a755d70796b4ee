//! The metrics page, and the alert rules and the dashboard that depend on it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_testkit::skip::skipped;
use serde_json::Value;

use crate::support::{Nodes, await_probe, kontiki, run, temp_dir};

fn project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(project(path)).expect("a file of the project")
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("kontiki_") || word.starts_with("process_")).collect()
}

fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read("dist/grafana/kontiki.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    targets.map(|target| target["expr"].as_str().expect("a query").to_owned()).collect()
}

#[test]
#[ignore = "slow"]
fn every_alert_has_a_passing_test_and_every_query_parses() {
    let (rules, tests) =
        (read("dist/prometheus/alerts.yaml"), read("dist/prometheus/alerts_test.yaml"));
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tests.contains(&format!("- alertname: {alert}\n")), "{alert} has no test");
    }
    let mut test = Command::new("promtool");
    let Some((passes, output)) =
        run(test.args(["test", "rules"]).arg(project("dist/prometheus/alerts_test.yaml")))
    else {
        return skipped("promtool is not installed");
    };
    assert!(passes, "{output}");

    let rule = |(at, query): (usize, &String)| serde_json::json!({ "record": format!("query{at}"), "expr": query.replace("$__rate_interval", "1m") });
    let rules: Vec<Value> = dashboard_queries().iter().enumerate().map(rule).collect();
    let (_root, dir) = temp_dir();
    let file = serde_json::json!({ "groups": [{ "name": "dashboard", "rules": rules }] });
    fs::write(dir.join("rules.yaml"), file.to_string()).expect("a file");
    let checked =
        run(Command::new("promtool").args(["check", "rules"]).arg(dir.join("rules.yaml")));
    assert!(checked.as_ref().is_some_and(|(passes, _)| *passes), "{checked:?}");
}

#[test]
#[ignore = "slow"]
fn page_is_well_formed_and_has_every_metric_that_is_named() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let backups = nodes.dir.join("backups");
    nodes.start(1, 1, &["--groups", "2", "--backup-to", backups.to_str().expect("UTF-8")]);
    nodes.await_ready();
    let mut client = nodes.client(1);
    client.fill(100, "v");
    client.run(&["LPUSH", "key:1", "v"]).expect_err("a wrong type");
    client.run(&["EVAL", "return {err='a\"}\\\\ b'}", "0"]).expect_err("the script's error");
    await_probe(&nodes.http(1), "/metrics", 200, "\nkontiki_cross_group_transactions_total{");
    let page = await_probe(&nodes.http(1), "/metrics", 200, "\nkontiki_backup_age_seconds ");
    let (_, status) =
        run(Command::new(kontiki()).args(["cluster", "status", "--addr", &nodes.grpc(1)])).unwrap();
    assert!(status.contains("last scheduled backup: 20"), "{status}");
    for sample in [
        "kontiki_errors_total{kind=\"WRONGTYPE\"} 1",
        "kontiki_errors_total{kind=\"other\"} 1",
        "kontiki_command_duration_seconds_count{command=\"mset\"} 1",
    ] {
        assert!(page.lines().any(|line| line == sample), "{sample} in {page}");
    }

    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let mut exported: BTreeSet<&str> = samples.flat_map(metric_names).collect();
    // Only a node with a certificate has these, as the test of TLS checks.
    exported.extend(["kontiki_certificate_expiry_seconds", "kontiki_certificate_renewal_seconds"]);
    let users = read("dist/prometheus/alerts.yaml") + &read("dist/grafana/kontiki.json");
    assert_eq!(metric_names(&users).difference(&exported).next(), None, "not exported");
    let reference = read("docs/reference/metrics-and-api.md");
    for (name, help) in page.lines().filter_map(|it| it.strip_prefix("# HELP ")?.split_once(' ')) {
        let row = reference.lines().find(|row| row.starts_with(&format!("| `{name}`")));
        let help = help.trim_end_matches('.');
        assert!(row.is_some_and(|row| row.contains(help)), "undocumented: {name} {help}");
    }

    fs::write(nodes.dir.join("page"), &page).expect("a file");
    let mut lint = Command::new("promtool");
    lint.args(["check", "metrics"]).stdin(File::open(nodes.dir.join("page")).expect("a file"));
    let Ok(output) = lint.output() else { return skipped("promtool is not installed") };
    // Released names in other units than seconds must stay.
    let is_released =
        |line: &&str| line.contains("_microseconds") || line.contains("_milliseconds");
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert_eq!(complaints.lines().find(|line| !is_released(line)), None, "{complaints}");
}
