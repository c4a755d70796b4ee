//! Runs the code blocks of the backup page, and of the section on quorum loss, as they are written.
//!
//! Only the port and the bucket are substituted, and a shell function stands in for `gpg`. Every
//! store that a block restores must have the keys of the original.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_testkit::process::Process;
use kontiki_testkit::skip::{lacks_loopback_aliases, skipped};
use kontiki_testkit::wait;

use crate::support::s3_server::{BUCKET, S3Server, configure};
use crate::support::{Client, Cluster, Nodes, TIMEOUT, kontiki, run, temp_dir};

const KEYS: usize = 50;
const GPG: &str = r#"gpg() { if [ "$1" = --decrypt ]; then cat "$2"; else cat > "$3"; fi; }"#;

fn page(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
    fs::read_to_string(path).expect("the page").replace("my-bucket", BUCKET).replace("\\\n", "")
}

fn assert_restored(mut client: Client) {
    assert_eq!(client.text(&["DBSIZE"]), KEYS.to_string());
}

/// An operator with a running store and a bucket.
struct Operator {
    store: Cluster,
    server: S3Server,
    dir: PathBuf,
}

impl Operator {
    fn new(dir: PathBuf, nodes: usize) -> Self {
        let store = Cluster::with_nodes(nodes, &dir.join("kontiki-data"), &dir, 2);
        store.client(0).fill(KEYS, "v");
        Self { store, server: S3Server::start(), dir }
    }

    /// Runs all code blocks of a text.
    fn follow(&self, text: &str) {
        assert!(text.contains("```"), "no code blocks");
        for block in text.split("```").skip(1).step_by(2) {
            match block.split_once('\n') {
                Some(("sh", lines)) => lines.lines().for_each(|line| self.run(line)),
                Some(("toml", settings)) => self.start_node(settings),
                _ => panic!("cannot run {block}"),
            }
        }
    }

    fn run(&self, line: &str) {
        if let Some(arguments) = line.strip_prefix("kontiki up ") {
            let mut up = Command::new(kontiki());
            up.args(["up", "--base-port", "0"]).args(arguments.split(' ')).current_dir(&self.dir);
            let up = Cluster::launch(Process::start(up, &self.dir.join("up")), &self.dir);
            return assert_restored(up.expect(line).client(0));
        }
        let is_online_restore = line.contains("kontiki restore")
            && !line.contains("--dir")
            && !line.contains("--dry-run")
            && !line.contains("--check");
        if is_online_restore {
            self.store.client(0).text(&["FLUSHALL"]);
        }
        let node = &self.store.nodes[0];
        let line = line.replace("7001", &node.resp_address().port().to_string());
        let line = line.replace("order:", "key:");
        let script = format!("set -o pipefail; {GPG}; kontiki() {{ \"$0\" \"$@\"; }}; {line}");
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).arg(kontiki()).env("KONTIKI_ADDR", &node.grpc);
        configure(&mut shell, &self.server.url());
        let (is_done, output) = run(shell.current_dir(&self.dir)).expect("bash");
        assert!(is_done, "`{line}` fails:\n{output}");
        if is_online_restore {
            assert_restored(self.store.client(0));
        }
    }

    /// Starts a node with these settings: a new one to restore, or else one with keys to back up.
    fn start_node(&self, settings: &str) {
        let (mut nodes, restores) = (Nodes::new(), settings.contains("restore-from"));
        if !restores {
            nodes.start(1, 1, &[]);
            nodes.await_ready();
            nodes.client(1).fill(KEYS, "v");
            nodes.kill(1);
        }
        fs::write(self.dir.join("node.toml"), settings).expect("a file");
        let mut node = nodes.command(1, 1, &["--config", "node.toml"]);
        configure(node.current_dir(&self.dir), &self.server.url());
        nodes.spawn(1, node);
        nodes.await_ready();
        assert_restored(nodes.client(1));
        let has_backup = || nodes.process(1).stderr().contains("scheduled backup completed");
        wait::until("a backup", TIMEOUT, || (restores || has_backup()).then_some(()));
    }
}

#[test]
#[ignore = "slow"]
fn backup_and_restore() {
    if lacks_loopback_aliases() {
        return;
    }
    if Command::new("redis-cli").arg("--version").output().is_err() {
        return skipped("redis-cli is not installed");
    }
    let (_root, dir) = temp_dir();
    let operator = Operator::new(dir, 1);
    let export = page("guide/import-and-export.md");
    let page = page("operate/backup-and-recovery.md");
    // Recovery needs stopped nodes, and has its own test.
    operator.follow(page.split_once("\n## Recovering from quorum loss").expect("the section").0);
    let section = export.split("\n## ").find(|it| it.starts_with("Exporting to an RDB file"));
    operator.follow(section.expect("the section"));
    // The backup page's example names a prefix, and its text also promises an object.
    operator.start_node(&format!("restore-from = \"s3://{BUCKET}/store.backup\""));
}

#[test]
#[ignore = "slow"]
fn recovering_from_quorum_loss() {
    if lacks_loopback_aliases() {
        return;
    }
    let (_root, dir) = temp_dir();
    let operator = Operator::new(dir, 3);
    operator.store.kill_all();
    let page = page("operate/backup-and-recovery.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Recovering from quorum loss"));
    operator.follow(section.expect("the section"));
}
