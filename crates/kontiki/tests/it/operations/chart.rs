//! The Helm chart: its manifests are validated, and its pods run as local processes.
//!
//! The test plays the StatefulSet controller and the kubelet, with the rendered environment, probes
//! and hook. It only maps pod names to loopback addresses, and mount paths to directories.

mod rendering;

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_testkit::ports;
use kontiki_testkit::process::{Process, tail};
use kontiki_testkit::skip::{report_skip, skipped};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::libraries::python;
use crate::support::{Client, TIMEOUT, await_probe, figure, kontiki, run, temp_dir, until};

const PASSWORD: &str = "a-password";
const PEERS: &str = "db-kontiki-{ordinal}.db-kontiki-peers.default.svc.cluster.local";
const PORTS: [&str; 6] = ["redis", "redisTls", "redisCluster", "grpc", "http", "consoleTls"];

fn succeed(command: &mut Command) -> String {
    let output = command.output().expect("run the command");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn host(ordinal: usize) -> String {
    format!("127.0.0.4{ordinal}")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

fn helm_template() -> Command {
    let mut helm = Command::new("helm");
    helm.args(["template", "db"]).arg(project("dist/helm/kontiki"));
    helm.arg("--set=auth.existingSecret=db-kontiki-auth");
    helm
}

/// A release of the chart.
struct Release {
    pods: BTreeMap<usize, Process>,
    /// The container of the current pod template.
    container: Value,
    /// The Job of the resize hook.
    hook: Value,
    python: PathBuf,
    dir: PathBuf,
    port: u16,
    _root: TempDir,
}

impl Release {
    /// Returns a release without pods, or `None` if the test must be skipped.
    fn new() -> Option<Self> {
        if kontiki_testkit::skip::lacks_loopback_aliases() {
            return None;
        }
        if run(Command::new("helm").arg("version")).is_none() {
            report_skip("helm is not installed");
            return None;
        }
        let Some(python) = python("chart-python", "../chart/requirements.txt") else {
            skipped("kubernetes-validate cannot be installed");
            return None;
        };
        let (_root, dir) = temp_dir();
        create_secrets(&dir);
        let hosts: Vec<Ipv4Addr> = (0..5).map(|at| host(at).parse().expect("an address")).collect();
        let port =
            ports::free_base_port(&hosts, &[0, 1, 2, 3, 4, 5, 160, 161]).expect("free ports");
        let (pods, container, hook) = Default::default();
        Some(Self { pods, container, hook, python, dir, port, _root })
    }

    /// Renders the chart, and starts the pods that are missing.
    fn upgrade(&mut self, values: &str) {
        let count = self.render(values);
        (self.pods.len()..count).for_each(|ordinal| self.start(ordinal));
    }

    /// Renders and validates the chart. Returns the number of pods.
    fn render(&mut self, values: &str) -> usize {
        let mut helm = helm_template();
        helm.args((!self.container.is_null()).then_some("--is-upgrade"));
        let ports =
            PORTS.iter().zip(self.port..).map(|(name, port)| format!("ports.{name}={port}"));
        let values = [
            format!("{values},tls.existingSecret=tls,zoneFromPodLabel=true"),
            "podLabels.tier=1,priorityClassName=high".to_owned(),
            "settings.memory=32MiB,settings.backup-to=/var/lib/kontiki/backups".to_owned(),
        ];
        helm.args(ports.chain(values).map(|value| format!("--set={value}")));
        let file = self.dir.join("manifests.yaml");
        fs::write(&file, succeed(&mut helm)).expect("a file");
        succeed(
            Command::new(self.python.with_file_name("kubernetes-validate"))
                .arg("--strict")
                .arg(&file),
        );

        let convert = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
        let json = succeed(Command::new(&self.python).args(["-c", convert]).arg(&file));
        let objects: Vec<Value> = serde_json::from_str(&json).expect("JSON");
        let spec = |kind: &str, name: &Value| {
            let found =
                objects.iter().find(|it| it["kind"] == kind && it["metadata"]["name"] == *name);
            &found.expect(kind)["spec"]
        };
        let set = spec("StatefulSet", &"db-kontiki".into());
        assert_eq!(set["podManagementPolicy"], "Parallel");
        assert_eq!(spec("Service", &set["serviceName"])["publishNotReadyAddresses"], true);
        assert_eq!(spec("PodDisruptionBudget", &"db-kontiki".into())["maxUnavailable"], 1);
        self.container = set["template"]["spec"]["containers"][0].clone();
        self.hook = objects.iter().find(|it| it["kind"] == "Job").expect("a hook").clone();
        assert_ne!(
            self.hook["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/name"],
            set["selector"]["matchLabels"]["app.kubernetes.io/name"]
        );
        for pod in [&set["template"], &self.hook["spec"]["template"]] {
            assert_eq!(pod["metadata"]["labels"]["tier"], "1");
            assert_eq!(pod["spec"]["priorityClassName"], "high");
        }
        set["replicas"].as_u64().expect("a number") as usize
    }

    /// Returns a `kontiki` command in a pod's container.
    fn command(&self, ordinal: usize, arguments: &[Value]) -> Command {
        self.in_container(ordinal, Command::new(kontiki()), arguments)
    }

    fn in_container(&self, ordinal: usize, mut command: Command, arguments: &[Value]) -> Command {
        command.args(arguments.iter().map(text));
        for variable in self.container["env"].as_array().expect("variables") {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => format!("db-kontiki-{ordinal}"),
                // A label that is not set.
                Some(_) => String::new(),
                None => text(&variable["value"])
                    .replace(PEERS, "127.0.0.4{ordinal}")
                    .replace("0.0.0.0", &host(ordinal))
                    .replace("/var/lib/kontiki", &self.volume(ordinal).to_string_lossy())
                    .replace("/etc/kontiki", &self.dir.to_string_lossy()),
            };
            command.env(text(&variable["name"]), value);
        }
        command
    }

    /// Runs the CLI in a pod, and returns its output.
    fn exec(&self, ordinal: usize, line: &str) -> String {
        succeed(self.command(ordinal, &[]).args(line.split(' ')))
    }

    fn volume(&self, ordinal: usize) -> PathBuf {
        self.dir.join(format!("volume-{ordinal}"))
    }

    fn start(&mut self, ordinal: usize) {
        fs::create_dir_all(self.volume(ordinal).join("lost+found")).expect("a volume");
        let command = self.command(ordinal, self.container["args"].as_array().expect("arguments"));
        self.pods
            .insert(ordinal, Process::start(command, &self.dir.join(format!("pod-{ordinal}"))));
        self.await_probe(ordinal, "livenessProbe");
    }

    fn http(&self, ordinal: usize, port: &Value) -> String {
        let mut ports = self.container["ports"].as_array().expect("ports").iter();
        format!(
            "{}:{}",
            host(ordinal),
            ports.find(|it| it["name"] == *port).expect("a port")["containerPort"]
        )
    }

    fn await_probe(&self, ordinal: usize, probe: &str) {
        let request = &self.container[probe]["httpGet"];
        await_probe(&self.http(ordinal, &request["port"]), text(&request["path"]), 200, "");
    }

    fn await_ready(&self) {
        self.pods.keys().for_each(|&ordinal| self.await_probe(ordinal, "readinessProbe"));
    }

    fn pre_stop(&self, ordinal: usize) -> Command {
        let hook = self.container["lifecycle"]["preStop"]["exec"]["command"].as_array();
        let (program, arguments) = hook.and_then(|hook| hook.split_first()).expect("a hook");
        self.in_container(ordinal, Command::new(text(program)), arguments)
    }

    /// Replaces a pod, and waits until its successor is ready.
    fn restart(&mut self, ordinal: usize) {
        assert_eq!(succeed(&mut self.pre_stop(ordinal)), "");
        let mut pod = self.pods.remove(&ordinal).expect("a pod");
        pod.signal("TERM");
        assert!(pod.wait(TIMEOUT).success());
        self.start(ordinal);
        self.await_probe(ordinal, "readinessProbe");
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.pods
                .iter()
                .for_each(|(at, pod)| println!("pod {at}:\n{}", tail(&pod.stderr(), 25)));
        }
    }
}

/// Writes the files of the two Secrets.
fn create_secrets(dir: &Path) {
    let script = format!(
        "mkdir auth tls; echo {PASSWORD} > auth/password; echo a-secret > auth/cluster-secret; cd tls
         key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
         openssl req -x509 $key -subj /CN=authority -keyout ca.key -out ca.crt
         openssl req $key -subj /CN=db-kontiki -keyout tls.key -out tls.csr
         echo subjectAltName=DNS:db-kontiki > names
         openssl x509 -req -in tls.csr -days 365 -extfile names -CA ca.crt -CAkey ca.key \\
           -CAcreateserial -out tls.crt"
    );
    succeed(Command::new("sh").args(["-ec", &script]).current_dir(dir));
}

fn connect(ordinal: usize, port: u16) -> Option<Client> {
    let mut client = Client::try_new(&format!("{}:{port}", host(ordinal)))?;
    client.try_run(&["AUTH", PASSWORD]).ok()?.ok().map(|_| client)
}

/// Increments a counter through any pod until `is_done`, and checks that no acknowledged increment
/// is lost. Returns the longest time between two of them.
fn count(key: &str, port: u16, is_done: &AtomicBool) -> Duration {
    let (mut acknowledged, mut acknowledged_at, mut longest) = (0, Instant::now(), Duration::ZERO);
    for ordinal in (0..5).cycle() {
        let mut client = connect(ordinal, port);
        while let Some(Ok(Ok(Some(value)))) = client.as_mut().map(|it| it.try_run(&["INCR", key])) {
            let value: u64 = value.parse().expect("a number");
            assert!(value > acknowledged, "{key} went from {acknowledged} to {value}");
            longest = longest.max(acknowledged_at.elapsed());
            (acknowledged, acknowledged_at) = (value, Instant::now());
            if is_done.load(Ordering::Relaxed) {
                return longest;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(acknowledged_at.elapsed() < TIMEOUT, "{key} is unavailable");
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

/// Sets a flag on drop, so that a failing test also stops its clients.
struct Finish<'a>(&'a AtomicBool);

impl Drop for Finish<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_pods_form_heal_grow_and_roll_without_an_operator() {
    let Some(mut release) = Release::new() else { return };
    let port = release.port;
    release.upgrade("nodes=3");
    assert_eq!(release.hook["metadata"]["annotations"]["helm.sh/hook"], "pre-rollback");
    release.await_ready();
    connect(0, port).expect("a client").fill(2000, "v");

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let is_done = &is_done;
        let clients = ["a", "b", "c"].map(|key| scope.spawn(move || count(key, port, is_done)));
        let finish = Finish(is_done);
        release.pods.remove(&1).expect("a pod").kill();
        fs::remove_dir_all(release.volume(1)).expect("a volume");
        release.start(1);
        release.await_probe(1, "readinessProbe");
        // The readiness probe alone must be a safe gate, so fail another pod without the hook.
        release.pods.remove(&0).expect("a pod").kill();
        let mut client = connect(2, port).expect("a client");
        until("all groups to serve", || client.run(&["DBSIZE"]).ok());
        release.start(0);
        release.await_ready();
        // A change of `nodes` starts the new pods, and then rolls through the old ones.
        release.upgrade("nodes=5");
        assert_eq!(
            release.hook["metadata"]["annotations"]["helm.sh/hook"],
            "pre-upgrade,pre-rollback"
        );
        let resize = &release.hook["spec"]["template"]["spec"]["containers"][0];
        let address = format!("db-kontiki:{}", port + 3);
        assert_eq!(resize["args"], json!(["cluster", "resize", "--nodes", "5", "--addr", address]));
        assert_eq!(resize["env"], release.container["env"]);
        release.await_ready();
        (0..3).rev().for_each(|ordinal| release.restart(ordinal));
        until("replicas on the new pods", || {
            let health = await_probe(&release.http(0, &"http".into()), "/health", 200, "Healthy");
            let health: Value = serde_json::from_str(&health).expect("JSON");
            let groups = health["groups"].as_array()?.iter().skip(1);
            let replicas: Vec<&Value> =
                groups.filter_map(|it| it["replicas"].as_array()).flatten().collect();
            let votes = |id: u64| replicas.iter().any(|it| it["node"] == id && it["voter"] == true);
            (replicas.len() == 9 && votes(4) && votes(5)).then_some(())
        });
        (3..5).rev().for_each(|ordinal| release.restart(ordinal));
        drop(finish);
        let longest = clients.map(|client| client.join().expect("no lost write")).into_iter().max();
        figure("longest_gap_ms", longest.unwrap_or_default().as_millis());
    });
    assert_eq!(connect(4, port).expect("a client").text(&["DBSIZE"]), "2003");
    await_probe(&release.http(4, &"http".into()), "/metrics", 200, "\nkontiki_backup_age_seconds ");
}

#[test]
#[ignore = "slow"]
fn invalid_values_are_rejected() {
    for (value, expected) in [
        ("node=5", "node"),
        ("tls.existingsecret=tls", "existingsecret"),
        ("settings.memroy=1GiB", "settings.memroy is not a node setting"),
        ("tls.required=true", "needs tls.existingSecret"),
        ("tls.existingSecret=tls,tls.required=true,tls.mode=prefer", "needs tls.mode=require"),
        ("tls.mode=on", "mode"),
        (r"podLabels.app\.kubernetes\.io/name=x", "podLabels cannot set"),
    ] {
        let Some((passes, output)) = run(helm_template().args(["--set", value])) else {
            return report_skip("helm is not installed");
        };
        assert!(!passes && output.contains(expected), "{value}: {output}");
    }
    succeed(
        helm_template().args(["--set", "global.a=b,image.tag=7,settings.cluster_version_max=6"]),
    );
}

#[test]
#[ignore = "nightly"]
fn nightly_tls_only_pods_survive_a_changed_secret_and_recover_from_their_volumes() {
    let Some(mut release) = Release::new() else { return };
    release.upgrade("tls.required=true");
    release.await_ready();
    release.exec(0, "set k v");
    check_tls_only(&release);
    check_rotation(&mut release);
    check_recovery(&mut release);
    assert_eq!(release.exec(2, "get k"), "v\n");
}

#[test]
#[ignore = "nightly"]
fn nightly_only_a_pod_in_a_quorum_waits_to_stop() {
    let Some(mut release) = Release::new() else { return };
    release.upgrade("safeToStopSeconds=30");
    release.await_ready();
    // Without TLS, this pod cannot connect to the others.
    release.pods.remove(&2).expect("a pod").kill();
    let env = release.container["env"].as_array_mut().expect("variables");
    env.retain(|variable| !text(&variable["name"]).starts_with("KONTIKI_TLS_"));
    release.start(2);
    assert_eq!(succeed(&mut release.pre_stop(2)), "the node reaches no quorum\n");
    let (passes, output) = run(&mut release.pre_stop(0)).expect("bash");
    assert!(!passes && output.contains("would stop"), "{output}");
}

fn check_tls_only(release: &Release) {
    TcpStream::connect((host(0), release.port)).expect_err("the plaintext port is closed");
    await_probe(&release.http(0, &"http".into()), "/api/session", 404, "");
    for port in ["redis-tls", "redis-cluster", "console"] {
        let mut client = Command::new("openssl");
        client.args(["s_client", "-connect", &release.http(0, &port.into())]);
        assert!(succeed(&mut client).contains("db-kontiki"), "{port}");
    }
}

/// Changes the mounted Secret without a signal, as the kubelet does.
fn check_rotation(release: &mut Release) {
    for name in ["password", "cluster-secret"] {
        let file = release.dir.join("auth").join(name);
        fs::copy(&file, file.with_file_name(format!("{name}-old"))).expect("a copy");
        fs::write(file, format!("new-{name}")).expect("a file");
    }
    release.restart(2);
    for token in ["new-password", "new-cluster-secret", PASSWORD, "a-secret"] {
        let mut get = release.command(0, &[]);
        get.args(["get", "k", "--password", token]);
        until(token, || run(&mut get).filter(|(passes, _)| *passes));
    }
}

/// Runs the recovery commands of docs/operate/kubernetes.md, with a stand-in for `kubectl exec`.
fn check_recovery(release: &mut Release) {
    const KUBECTL: &str = r#"kontiki() { "$0" "$@"; }
        kubectl() ( shift; [ "$1" != -i ] || shift; cd "volume-${1##*-}"; shift 2; "$@" )"#;
    let page = fs::read_to_string(project("docs/operate/kubernetes.md")).expect("the page");
    let (_, section) = page.split_once("## Recovering").expect("the section");
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let [stop, recover, distribute, start] = blocks.collect::<Vec<_>>()[..] else {
        panic!("the page has changed")
    };
    let values = |block: &str| {
        let mut words = block.split_whitespace().skip_while(|word| *word != "--set");
        format!("tls.required=true,{}", words.nth(1).expect("values"))
    };
    release.render(&values(stop));
    assert_eq!(release.container["command"][0], "sleep");
    assert!(
        ["args", "livenessProbe", "lifecycle"].iter().all(|it| release.container[it].is_null())
    );
    release.pods.clear();
    fs::remove_dir_all(release.volume(2).join("data")).expect("a directory");
    let script = [KUBECTL, recover, distribute].join("\n");
    succeed(Command::new("sh").args(["-ec", &script]).arg(kontiki()).current_dir(&release.dir));
    release.upgrade(&values(start));
    release.await_ready();
}
