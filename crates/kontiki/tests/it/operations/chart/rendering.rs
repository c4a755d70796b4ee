//! The chart's checks and upgrade paths, which need no running pods.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kontiki_testkit::skip::report_skip;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{project, succeed};
use crate::support::{kontiki, run, temp_dir};

/// A copy of the chart whose `lookup` calls read `live` instead of an API server.
struct Chart {
    dir: PathBuf,
    /// The existing objects, by kind.
    live: Value,
    _root: TempDir,
}

impl Chart {
    /// Returns `None` if the test must be skipped.
    fn new() -> Option<Self> {
        if run(Command::new("helm").arg("version")).is_none() {
            report_skip("helm is not installed");
            return None;
        }
        let (_root, dir) = temp_dir();
        let dir = dir.join("kontiki");
        succeed(Command::new("cp").arg("-R").arg(project("dist/helm/kontiki")).arg(&dir));
        for file in fs::read_dir(dir.join("templates")).expect("templates") {
            let path = file.expect("a template").path();
            let mut template = fs::read_to_string(&path).expect("a template");
            for (api, kind, name) in [
                ("v1", "Secret", "$name"),
                ("apps/v1", "StatefulSet", "$name"),
                ("apps/v1", "StatefulSet", r#"(include "kontiki.name" .)"#),
            ] {
                let call = format!("lookup {api:?} {kind:?} .Release.Namespace {name}");
                template = template.replace(&call, &format!("default dict .Values.global.{kind}"));
            }
            let list = r#"lookup "v1" "Secret" .Release.Namespace """#;
            template = template.replace(list, "default dict .Values.global.SecretList");
            fs::write(path, template).expect("a template");
        }
        Some(Self { dir, live: json!({"SecretList": {"items": []}}), _root })
    }

    /// Returns the manifests of an upgrade, or Helm's error.
    fn render(&self, values: &str) -> Result<String, String> {
        let mut helm = Command::new("helm");
        helm.args(["template", "db", "--is-upgrade", "--set", values]).arg(&self.dir);
        helm.arg(format!("--set-json=global={}", self.live));
        let (passes, output) = run(&mut helm).expect("helm");
        if passes { Ok(output) } else { Err(output) }
    }

    #[track_caller]
    fn assert_refused(&self, values: &str, expected: &str) {
        let error = self.render(values).expect_err(values);
        assert!(error.contains(expected), "{values}: {error}");
    }

    /// Adds a StatefulSet with volumes of 10 GiB, and with TLS if a mode is given.
    fn deploy(&mut self, tls_mode: Option<&str>) {
        let env = json!([
            {"name": "KONTIKI_TLS_CERTIFICATE", "value": tls_mode.and(Some("tls.crt"))},
            {"name": "KONTIKI_TLS_MODE", "value": tls_mode},
        ]);
        self.live["StatefulSet"] = json!({"spec": {
            "replicas": 3,
            "template": {"spec": {"containers": [{"args": ["node"], "env": env}]}},
            "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "10Gi"}}}}],
        }});
    }
}

/// `--reuse-values` replaces the chart's defaults with those of the installed chart.
#[test]
#[ignore = "slow"]
fn values_of_an_older_chart_render() {
    let Some(chart) = Chart::new() else { return };
    fs::write(chart.dir.join("values.yaml"), include_str!("values-0.4.0.yaml")).expect("a file");
    let manifests = chart.render("tls.existingSecret=tls,tls.required=true").expect("manifests");
    assert!(!manifests.contains("KONTIKI_TLS_MODE"));
}

#[test]
#[ignore = "slow"]
fn secret_stays_outside_the_release_unless_an_older_chart_owns_it() {
    let Some(mut chart) = Chart::new() else { return };
    let secret = |chart: &Chart| {
        let manifests = chart.render("nodes=3").expect("manifests");
        manifests.split("\n---").find(|it| it.contains("kind: Secret")).map(str::to_owned)
    };
    assert!(secret(&chart).expect("a hook").contains("helm.sh/hook: pre-install,pre-upgrade\n"));
    chart.live["Secret"] = json!({"data": {"password": "b2xk"}});
    assert_eq!(secret(&chart), None);
    chart.live["Secret"]["metadata"] = json!({"annotations": {"meta.helm.sh/release-name": "db"}});
    let kept = secret(&chart).expect("a Secret");
    assert!(kept.contains(r#"password: "b2xk""#) && !kept.contains("helm.sh/hook"), "{kept}");
}

#[test]
#[ignore = "slow"]
fn rendering_without_a_cluster_needs_an_existing_secret() {
    let Some(mut chart) = Chart::new() else { return };
    chart.live = json!({});
    chart.assert_refused("nodes=3", "set auth.existingSecret");
    chart.render("auth.existingSecret=auth").expect("manifests");
}

#[test]
#[ignore = "slow"]
fn pods_need_separate_hosts_unless_told_otherwise() {
    let Some(chart) = Chart::new() else { return };
    for (values, is_required) in [
        ("nodes=3", true),
        ("affinity.nodeAffinity.a=b", true),
        ("affinity.podAntiAffinity.a=b", false),
        ("allowSharedHosts=true", false),
    ] {
        let manifests = chart.render(values).expect("manifests");
        assert_eq!(manifests.contains("requiredDuringScheduling"), is_required, "{values}");
    }
}

#[test]
#[ignore = "slow"]
fn memory_must_fit_the_limit() {
    let Some(chart) = Chart::new() else { return };
    let values =
        |(memory, limit)| format!("settings.memory={memory},resources.limits.memory={limit}");
    for sizes in [("1025MiB", "1Gi"), ("1gb", "1G"), ("1000000001", "1e9"), ("null", "0.25Gi")] {
        chart.assert_refused(&values(sizes), "exceeds resources.limits.memory");
    }
    for sizes in [("1g", "1G"), ("1536 MiB", "1.5Gi"), ("1TiB", "null")] {
        chart.render(&values(sizes)).expect("manifests");
    }
    for (memory, warns) in [("1GiB", true), ("700MiB", true), ("512MiB", false)] {
        let manifests = chart.render(&values((memory, "1Gi"))).expect("manifests");
        assert_eq!(manifests.contains("WARNING: a node with settings.memory"), warns, "{memory}");
    }
}

#[test]
#[ignore = "slow"]
fn chart_and_node_accept_the_same_sizes() {
    let Some(chart) = Chart::new() else { return };
    for size in ["2Gi", "64Mi", "1.5GiB", "1T", "1tb", "-1", "64 MiB", "64mb", "1g", "1tib", "99"] {
        let mut node = Command::new(kontiki());
        let (_, output) =
            run(node.args(["config", "--check"]).env("KONTIKI_LOG_KEEP", size)).unwrap();
        match output.contains("a number of bytes") {
            true => chart.assert_refused(&format!("settings.log_keep={size}"), "is not a size"),
            false => drop(chart.render(&format!("settings.log_keep={size}")).expect(size)),
        }
    }
    chart.assert_refused("settings.memory=2Gi", "settings.memory (2Gi) is not a size");
}

#[test]
#[ignore = "slow"]
fn volume_size_changes_only_without_the_stateful_set() {
    let Some(mut chart) = Chart::new() else { return };
    assert!(chart.render("persistence.size=20Gi").expect("manifests").contains("storage: 20Gi"));
    chart.deploy(None);
    chart.assert_refused("persistence.size=20Gi", "kubernetes.md#enlarging-volumes");
    chart.render("persistence.size=10240Mi").expect("the same size");
}

#[test]
#[ignore = "slow"]
fn tls_is_enabled_by_the_documented_steps() {
    let Some(mut chart) = Chart::new() else { return };
    chart.deploy(None);
    chart.assert_refused("tls.existingSecret=tls", "from off to require");
    chart.render("tls.existingSecret=tls,maintenance=true").expect("stopped nodes");

    let page = fs::read_to_string(project("docs/operate/kubernetes.md")).expect("the page");
    let section = page.split("\n## ").find(|it| it.starts_with("Enabling TLS"));
    let commands = section.expect("the section").split("--set ").skip(1);
    let steps: Vec<&str> = commands.filter_map(|rest| rest.split(' ').next()).collect();
    for (step, mode) in ["allow", "prefer", "require", "require"].into_iter().enumerate() {
        let manifests = chart.render(&steps[..=step].join(",")).expect(mode);
        let value = manifests.split("KONTIKI_TLS_MODE").nth(1).and_then(|it| it.split('"').nth(1));
        assert_eq!(value.unwrap_or("require"), mode);
        chart.deploy(Some(mode));
    }
    chart.assert_refused("tls.existingSecret=", "from require to off");
}

#[test]
#[ignore = "slow"]
fn user_is_a_value_or_left_to_the_platform() {
    let Some(chart) = Chart::new() else { return };
    let render = |user| chart.render(&format!("auth.existingSecret=db,runAsUser={user}"));
    for (user, expected) in [("1000650000", "1000650000"), ("null", "10001")] {
        let manifests = render(user).expect("manifests");
        for field in ["runAsUser", "runAsGroup", "fsGroup"] {
            assert!(manifests.contains(&format!("  {field}: {expected}\n")), "{field} of {user}");
        }
    }
    assert!(!render("").expect("manifests").contains("runAsUser"));
    assert!(render("0").is_err());
}
