//! The server's side of a live import, driven through the native client.

use std::time::Duration;

use bytes::Bytes;
use kontiki_client::{Checkpoint, Client, ImportCommand, ImportError, ImportState, Op, Options};
use kontiki_commands::command::import::COPYING_PHASE;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::{Cluster, WireClient, scaled, temp_dir, until};

const LIBRARY: &str = "#!lua\tname=lib\nredis.register_function('f',function()return(7)end)";

struct Importer {
    runtime: Runtime,
    client: Client,
    state: ImportState,
}

fn checkpoint(offset: u64) -> Checkpoint {
    Checkpoint { source: "old:6379".into(), phase: "streaming".into(), offset, data: Bytes::new() }
}

impl Importer {
    /// Begins an import, or takes over the current one.
    fn begin(cluster: &Cluster) -> Self {
        let runtime = Runtime::new().unwrap();
        let addresses = cluster.nodes.iter().map(|node| &node.grpc);
        let client = runtime.block_on(Client::connect(addresses, Options::default())).unwrap();
        let current = runtime.block_on(client.import_state()).unwrap();
        let state = runtime.block_on(client.begin_import(current.as_ref(), checkpoint(0))).unwrap();
        Self { runtime, client, state }
    }

    fn apply(&mut self, batch: &str) -> Result<(), ImportError> {
        let command = |line: &str| ImportCommand {
            database: 0,
            args: line.split(' ').map(|word| word.replace('\t', " ").into()).collect(),
        };
        let commands = batch.split("; ").map(command).collect();
        let applied = self.client.apply_import(&self.state, commands, checkpoint(42));
        self.state = self.runtime.block_on(applied)?;
        Ok(())
    }

    /// Loads expired keys: those of two groups in one request, and a third one alone.
    fn load(&self) -> [Result<(), kontiki_client::Error>; 2] {
        let set = |key: &'static str| Op::SetUntil {
            key: key.into(),
            value: "1".into(),
            expires_at_ms: 5,
        };
        let client = self.client.with_import_epoch(self.state.epoch);
        [&["a", "b"].map(set)[..], &[set("c")]]
            .map(|ops| self.runtime.block_on(client.load_stored(ops)))
    }

    fn assert_fenced(&mut self) {
        assert!(matches!(self.apply("DEL a"), Err(ImportError::Conflict(_))));
        for result in self.load() {
            assert!(format!("{result:?}").contains("FENCED"), "{result:?}");
        }
    }

    /// Begins a new epoch in this phase.
    fn enter(&mut self, phase: &str) {
        let checkpoint = Checkpoint { phase: phase.into(), ..checkpoint(0) };
        let begun = self.client.begin_import(Some(&self.state), checkpoint);
        self.state = self.runtime.block_on(begun).unwrap();
    }

    fn end(&self) {
        self.runtime.block_on(self.client.end_import(Some(&self.state))).unwrap();
    }
}

/// Runs commands, and asserts that the last reply contains `expected`.
#[track_caller]
fn check(client: &mut WireClient, commands: &str, expected: &str) {
    let replies: Vec<_> = commands.split("; ").map(|line| client.run(line).join(" ")).collect();
    assert!(replies.last().unwrap().contains(expected), "{commands}: {replies:?}");
}

fn check_read_only(client: &mut WireClient) {
    for write in [
        "SET a 1",
        "SET b 1",
        "MSET a 1 b 1 c 1",
        "FLUSHALL",
        "SWAPDB 0 1",
        "BLPOP nothing 0",
        "BLPOP {a}x {b}x 0",
        "FUNCTION FLUSH",
        "EVAL return(redis.call('del','b')) 1 a",
        "MULTI; GET a; DEL a; EXEC",
        "MULTI; GET a; DEL b; EXEC",
    ] {
        check(client, write, "READONLY");
    }
    check(client, "EVAL return(redis.call('exists','nothing')+77) 1 a", "77");
    check(client, "WATCH a nothing; MULTI; GET b; PUBLISH x y; ECHO done; EXEC", "done");
    check(client, "ACL SETUSER ann on", "OK");
}

#[test]
fn batches_are_atomic_and_other_writers_are_refused() {
    for groups in [3, 1].into_iter().take(scaled(2, 1)) {
        let (_root, dir) = temp_dir();
        let cluster = Cluster::up(&dir, groups);
        let [mut client, mut subscriber] =
            [1, 2].map(|at| WireClient::new(&cluster.nodes[at].resp));
        let mut first = Importer::begin(&cluster);
        first.apply("SET old 1; FLUSHALL; FUNCTION FLUSH").unwrap();
        assert_eq!(first.load(), [Ok(()), Ok(())]);
        check_read_only(&mut client);
        assert_eq!(cluster.client(0).text(&["DBSIZE"]), "0");

        let mut importer = Importer::begin(&cluster);
        first.assert_fenced();
        subscriber.run("SUBSCRIBE news");
        for failing in ["LPUSH a x", "NOSUCH a", "SELECT 1", "FUNCTION LOAD x"] {
            let result = importer.apply(&format!("INCR b; PUBLISH news lost; {failing}"));
            assert!(matches!(result, Err(ImportError::Command { index: 2, .. })), "{result:?}");
        }
        let copies = (0..40).map(|number| format!("SETRANGE big{number} 8000000 x"));
        let result = importer.apply(&copies.collect::<Vec<_>>().join("; "));
        assert!(matches!(result, Err(ImportError::TooLarge(_))), "{result:?}");
        let batch = format!(
            "INCR b; RPUSH list a b c; SORT list BY nosort GET * STORE sorted; MOVE sorted 1; \
             COPY b copy DB 1; SWAPDB 0 1; PERSIST copy; FUNCTION LOAD {LIBRARY}; PUBLISH news kept"
        );
        importer.apply(&batch).unwrap();
        assert!(subscriber.receive().concat().ends_with("kept"));
        check(&mut client, "FCALL f 0", "7");
        assert_eq!(cluster.client(0).text(&["LINDEX", "sorted", "1"]), "2");

        let status = || serde_json::from_str::<Value>(&cluster.cluster(0, &["status", "--json"]));
        until("the import's status", || {
            (status().unwrap()["import"]["offset"] == 42).then_some(())
        });
        until("its source", || cluster.cluster(0, &["status"]).find("old:6379"));
        importer.end();
        assert_eq!(cluster.client(2).text(&["INCR", "copy"]), "3");
        importer.assert_fenced();
        assert_eq!(status().unwrap()["import"], Value::Null);
    }
}

fn check_loading(client: &mut WireClient) {
    for read in [
        "GET a",
        "GET b",
        "MGET a b c",
        "EXISTS a b",
        "SUNION x y b2",
        "SORT x",
        "OBJECT REFCOUNT a",
        "DBSIZE",
        "KEYS *",
        "SCAN 0",
        "RANDOMKEY",
        "XREAD BLOCK 0 STREAMS x $",
        "FUNCTION LIST",
        "FCALL f 0",
        "EVAL_RO return(redis.call('get','b')) 1 a",
        "MULTI; GET a; EXEC",
        "MULTI; GET a; GET b; EXEC",
        "MULTI; GET a; PUBLISH x y; EXEC",
        "SELECT 1; GET a",
        "DBSIZE",
    ] {
        check(client, read, "-LOADING");
    }
    check(client, "SELECT 0; SET a 1", "READONLY");
    for pipeline in [["GET a", "GET b", "GET a"], ["GET a", "SET a 1", "GET a"]] {
        let replies = client.pipeline(&pipeline.map(str::to_owned));
        assert!([0, 2].iter().all(|at| replies[*at][0].starts_with("-LOADING")), "{replies:?}");
    }
    check(client, "ACL SETUSER ann on; ACL USERS", "ann");
}

#[test]
fn readers_get_loading_while_the_keys_are_replaced() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut importer = Importer::begin(&cluster);
    importer.enter(COPYING_PHASE);
    importer.apply("FLUSHALL; SET a 1; SET b 2").unwrap();
    cluster.nodes.iter().for_each(|node| check_loading(&mut WireClient::new(&node.resp)));
    importer.runtime.block_on(async {
        let options = Options { timeout: Duration::from_secs(2), ..Options::default() };
        let client = Client::connect([&cluster.nodes[1].grpc], options).await.unwrap();
        let reads = ["a", "b"].map(|key| Op::Get { key: key.into() });
        let errors = [
            client.get("a").await.err(),
            client.batch(reads.to_vec()).await.err(),
            importer.client.open_views().await.err(),
        ];
        // The client retries until its timeout, which may cut the last attempt short.
        let is_refusal = |text: String| text.contains("LOADING") || text.contains("no answer");
        assert!(errors.iter().all(|error| is_refusal(format!("{error:?}"))), "{errors:?}");
    });

    importer.enter("following");
    for node in &cluster.nodes {
        let mut client = WireClient::new(&node.resp);
        check(&mut client, "DBSIZE", ":2");
        check(&mut client, "MGET a b", "$1 $2");
        check_read_only(&mut client);
    }
    importer.enter(COPYING_PHASE);
    importer.end();
    assert_eq!(cluster.client(0).text(&["INCR", "b"]), "3");
}

#[test]
#[ignore = "slow"]
fn loading_survives_restarts_and_new_groups() {
    let (_root, dir) = temp_dir();
    let mut cluster = Cluster::up(&dir, 1);
    let mut importer = Importer::begin(&cluster);
    importer.enter(COPYING_PHASE);
    importer.apply("SET b 2").unwrap();
    // A node of an unsharded store finds out at startup whether its group has all slots.
    cluster.kill(0);
    cluster.await_exit(0).unwrap();
    cluster.restart(0).unwrap();
    cluster.await_healthy(0).unwrap();
    let mut client = WireClient::new(&cluster.nodes[0].resp);
    check_loading(&mut client);
    cluster.cluster(0, &["enable-sharding"]);
    cluster.cluster(0, &["join", "--group", "2"]);
    cluster.cluster(0, &["move", "--slots", "3300-3301", "--to", "2"]);
    check_loading(&mut client);
    importer.enter("following");
    check(&mut client, "GET b", "$2");
}

#[test]
#[ignore = "slow"]
fn import_survives_new_groups_and_restarts() {
    let (_root, dir) = temp_dir();
    let mut cluster = Cluster::up(&dir, 1);
    let mut importer = Importer::begin(&cluster);
    assert_eq!(importer.load(), [Ok(()), Ok(())]);
    cluster.cluster(0, &["enable-sharding"]);
    cluster.cluster(0, &["join", "--group", "2"]);
    // The new group gets the key `b`.
    cluster.cluster(0, &["move", "--slots", "3300-3301", "--to", "2"]);
    for node in 0..3 {
        cluster.kill(node);
        cluster.await_exit(node).unwrap();
        cluster.restart(node).unwrap();
        cluster.await_healthy(node).unwrap();
    }
    check_read_only(&mut WireClient::new(&cluster.nodes[0].resp));
    importer.apply("PERSIST a; PERSIST b").unwrap();
    importer.end();
    assert_eq!(["a", "b", "c"].map(|key| cluster.client(1).text(&["INCR", key])), ["2", "2", "1"]);
}

#[test]
#[ignore = "slow"]
fn importer_spans_groups_even_if_clients_may_not() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 3, &[("KONTIKI_CROSS_SLOT", "refuse")]);
    let mut importer = Importer::begin(&cluster);
    assert_eq!(importer.load(), [Ok(()), Ok(())]);
    importer.apply("INCR a; RENAME a b; PERSIST b").unwrap();
    importer.end();
    check(&mut WireClient::new(&cluster.nodes[0].resp), "RENAME b a", "CROSSSLOT");
    assert_eq!(cluster.client(0).text(&["INCR", "b"]), "3");
}
