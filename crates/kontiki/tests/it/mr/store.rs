//! MapReduce with a Kontiki store as input and output, against `kontiki up`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use kontiki_client::{Op, Options, blocking::Client};
use kontiki_testkit::cluster::LocalCluster;
use kontiki_testkit::process::Process;
use kontiki_testkit::resp::{self, Frame};
use kontiki_testkit::shape::Shape;
use kontiki_types::Slot;

use super::ownership::{gated_job, start_gated};
use super::support::cluster::{MrCluster, TIMEOUT, map_stat};
use super::support::directory::Directory;
use super::{figure, kontiki, merged_output, sorted, until};

/// A store on loopback.
pub(super) struct Store {
    cluster: LocalCluster,
    /// gRPC addresses of the nodes.
    pub(super) addresses: Vec<String>,

    pub(super) client: Client,
}

impl Store {
    pub(super) fn start(dir: &Path) -> Self {
        Self::start_with(dir, "", Options::default())
    }

    /// Starts a store with these settings, and a client with these options.
    fn start_with(dir: &Path, settings: &str, options: Options) -> Self {
        Self::with_shape(dir, settings, options, Shape::new(3, 1).or_selected())
    }

    pub(super) fn with_shape(dir: &Path, settings: &str, options: Options, shape: Shape) -> Self {
        let config = dir.join("store.toml");
        fs::write(&config, settings).expect("written");
        let mut command = Command::new(kontiki());
        command.args(["up", "--base-port", "0", "--memory", "16MiB", "--config"]);
        command.arg(config).arg("--dir").arg(dir.join("store"));
        command.args(shape.flags());
        let mut cluster = LocalCluster::launch(Process::start(command, &dir.join("store-log")));
        shape.put_gateway_first(&mut cluster.nodes);
        let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.grpc.clone()).collect();
        let client = Client::connect(&addresses, options).expect("a client");
        Self { cluster, addresses, client }
    }

    /// Returns a URL that lists all nodes, starting with `first`.
    pub(super) fn url(&self, first: usize, prefix: &str) -> String {
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(first);
        format!("kontiki://{}/{prefix}", addresses.join(","))
    }

    /// Returns the names of the keys under a prefix, in order.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let address = self.cluster.nodes[0].resp.as_str();
        let mut client = resp::Client::connect_with(address, TIMEOUT).expect("connected");
        client.send(&["KEYS", &format!("{prefix}*")]).expect("sent");
        let name = |key: &Frame| match key {
            Frame::Bulk(_, name) => String::from_utf8_lossy(name).into_owned(),
            other => panic!("{other:?}"),
        };
        let reply = client.read_frame().expect("a reply").sorted();
        assert!(!reply.is_error(), "{reply:?}");
        reply.elements().iter().map(name).collect()
    }

    pub(super) fn value(&self, key: &str) -> Option<String> {
        Some(String::from_utf8_lossy(&self.client.get(key).expect("read")?.value).into_owned())
    }

    fn fill(&self, pairs: &BTreeMap<String, String>) {
        let pairs: Vec<_> = pairs.iter().collect();
        for chunk in pairs.chunks(500) {
            let sets = chunk.iter().map(|(key, value)| Op::Set {
                key: (*key).clone().into(),
                value: (*value).clone().into(),
            });
            self.client.batch(sets).expect("written");
        }
    }

    /// Reads all keys under a prefix with a job, as `key TAB value` lines.
    fn read(&self, dir: &Path, prefix: &str) -> Vec<u8> {
        let output = dir.join(format!("read-{}", super::random(u64::MAX)));
        let mut command = job(&["--mapper", "cat", "--reducer", "NONE"]);
        command.args(["--input", &self.url(0, prefix), "--output"]).arg(&output);
        let finished = command.output().expect("run kontiki");
        if stderr(&finished).contains("there is no") {
            return Vec::new();
        }
        assert!(finished.status.success(), "{}", stderr(&finished));
        merged_output(&output)
    }
}

fn job(arguments: &[&str]) -> Command {
    let mut command = Command::new(kontiki());
    command.args(["mr", "run", "--quiet", "--workers", "2"]).args(arguments);
    command
}

fn stderr(finished: &Output) -> String {
    String::from_utf8_lossy(&finished.stderr).into_owned()
}

fn succeed(command: &mut Command) {
    let finished = command.output().expect("run kontiki");
    assert!(finished.status.success(), "{}", stderr(&finished));
}

fn sample_pairs(count: usize) -> BTreeMap<String, String> {
    let words = ["the", "sea", "and", "all", "that", "in", "them", "is"];
    let value = |number: usize| format!("{} {}", words[number % 8], words[number / 8 % 8]);
    let pair = |number| (format!("in/{number}"), value(number));
    let mut pairs: BTreeMap<_, _> = (0..count).map(pair).collect();
    pairs.insert("other/1".into(), "not this one".into());
    pairs
}

/// Returns the input lines that a job should see for these pairs.
fn lines(pairs: &BTreeMap<String, String>) -> Vec<u8> {
    let matching = pairs.iter().filter_map(|(key, value)| Some((key.strip_prefix("in/")?, value)));
    let lines: String = matching.map(|(key, value)| format!("{key}\t{value}\n")).collect();
    sorted(lines.as_bytes())
}

/// Every key of every group is read exactly once, also after slot migrations.
#[test]
#[ignore = "slow"]
fn reads_keys_of_all_groups() {
    let dir = tempfile::tempdir().expect("a directory");
    let store =
        Store::with_shape(dir.path(), "", Options::default(), Shape::new(3, 3).or_selected());
    let pairs = sample_pairs(300);
    for (key, value) in &pairs {
        store.client.set(key.as_bytes(), value.as_bytes()).expect("written");
    }
    let read = store.read(dir.path(), "in/");
    assert!(read == lines(&pairs), "{}", String::from_utf8_lossy(&read));
    let mut command = Command::new(kontiki());
    command.args(["cluster", "move", "--slots", "0-3000", "--to", "3", "--no-wait"]);
    command.args(["--addr", &store.addresses[0]]);
    succeed(&mut command);
    // During a migration, the listing waits and then uses the new ownership.
    let read = store.read(dir.path(), "in/");
    assert!(read == lines(&pairs), "{}", String::from_utf8_lossy(&read));
    // Workers write fenced results to arbitrary slots, and no fence key remains.
    let (input, output) = (store.url(0, "in/"), store.url(1, "copy/"));
    let cat = ["--mapper", "cat", "--reducer", "cat", "--reduces", "2", "--processes"];
    succeed(job(&cat).args(["--input", &input, "--output", &output]));
    assert!(store.read(dir.path(), "copy/") == lines(&pairs), "wrong results");
}

/// Each collection element is one record, with its parts as columns. Output never overwrites a
/// collection.
#[test]
#[ignore = "slow"]
fn reads_collection_elements_as_records() {
    const MANY: usize = 30_000;
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::start(dir.path());
    let command = |args: &[&str]| store.client.command(args).expect("a reply");
    command(&["SET", "in/string", "a\tb"]);
    command(&["HSET", "in/hash", "city", "Porto", "a\tfield", "a\tvalue"]);
    command(&["RPUSH", "in/list", "one", "two", "one"]);
    command(&["SADD", "in/set", "7"]);
    command(&["ZADD", "in/sorted", "1.5", "first", "inf", "last"]);
    command(&["XADD", "in/stream", "5-1", "field", "value", "field", "other"]);
    // A multi-page collection, which a view returns in parts.
    let member = |number: usize| format!("member-{number}-{}", "x".repeat(60));
    for first in (0..MANY).step_by(5000) {
        let members: Vec<String> = (first..first + 5000).map(member).collect();
        command(
            &["SADD", "many/set"]
                .into_iter()
                .chain(members.iter().map(String::as_str))
                .collect::<Vec<_>>(),
        );
    }
    let expected = "hash\ta\\tfield\ta\tvalue\nhash\tcity\tPorto\nlist\tone\nlist\tone\nlist\ttwo\nset\t7\n\
                    sorted\tfirst\t1.5\nsorted\tlast\tinf\nstream\t5-1\tfield\tvalue\tfield\tother\n\
                    string\ta\tb\n";
    let read = store.read(dir.path(), "in/");
    assert_eq!(String::from_utf8_lossy(&read), expected);
    let many: String = (0..MANY).map(|number| format!("set\t{}\n", member(number))).collect();
    assert!(store.read(dir.path(), "many/") == sorted(many.as_bytes()), "wrong members");
    let mut rejected =
        job(&["wc", "--input", &store.url(0, "in/"), "--output", &store.url(0, "many/")]);
    let rejected = rejected.output().expect("run kontiki");
    assert!(!rejected.status.success(), "the output would replace a set");
    assert_eq!(command(&["SCARD", "many/set"]).integer(), Some(MANY as i64));
}

/// Threads and processes read the same data. Each pair is one line, whatever bytes it contains.
#[test]
#[ignore = "slow"]
fn store_input_and_output_round_trip() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::start(dir.path());
    let mut pairs = sample_pairs(3000);
    store.fill(&pairs);
    store.client.set(b"in/tab\tand\nline\\", b"\xff\ttab\nline\\").expect("written");
    let text = [lines(&pairs), b"tab\\tand\\nline\\\\\t\xff\ttab\\nline\\\\\n".to_vec()].concat();
    let cat = ["--mapper", "cat", "--reducer", "cat", "--reduces", "3", "--split-size", "5000"];
    for (name, mode) in [("threads", None), ("processes", Some("--processes"))] {
        let output = dir.path().join(name);
        let mut command = job(&cat);
        command.args(["--input", &store.url(0, "in/"), "--output"]).arg(&output).args(mode);
        succeed(&mut command);
        assert!(merged_output(&output) == sorted(&text), "{name}");
        // Round trip.
        let copy = store.url(1, &format!("copy-{name}/"));
        let mut command = job(&cat);
        command.args(["--input", &store.url(2, "in/"), "--output", &copy]).args(mode);
        succeed(&mut command);
        let read = store.read(dir.path(), &format!("copy-{name}/"));
        assert!(read == sorted(&text), "{name}: {}", String::from_utf8_lossy(&read));
        let value = store.client.get(format!("copy-{name}/tab\tand\nline\\")).expect("read");
        assert_eq!(value.expect("it is there").value, &b"\xff\ttab\nline\\"[..]);
    }
    // Store the output of a job that writes `word count` lines.
    store.client.delete("in/tab\tand\nline\\").expect("deleted");
    pairs.retain(|key, _| key.starts_with("in/"));
    let counts = store.url(0, "counts/");
    succeed(job(&["wc", "--input", &store.url(0, "in/"), "--output", &counts]).arg("--processes"));
    let expected = pairs.values().filter(|value| value.contains("sea")).count()
        + pairs.values().filter(|value| *value == "sea sea").count();
    let counted = store.client.get("counts/sea").expect("read").expect("it is there");
    assert_eq!(counted.value, expected.to_string());
    let words = store.read(dir.path(), "counts/");
    assert_eq!(words.split(|byte| *byte == b'\n').count(), 8 + 1, "and nothing but words");
    // The sort job's partition boundaries come from a sample of the keys.
    let output = dir.path().join("sorted");
    let mut sort = job(&["sort", "--reduces", "4", "--input", &store.url(0, "in/"), "--output"]);
    succeed(sort.arg(&output));
    let outputs: Vec<u8> = (0..4)
        .flat_map(|number| fs::read(output.join(format!("mr-out-{number}"))).expect("an output"))
        .collect();
    assert!(outputs == lines(&pairs), "in order over all outputs");
    assert!(!fs::read(output.join("mr-out-1")).expect("an output").is_empty());
}

/// Snapshot reads: while a writer keeps updating all keys together, each job sees them with a
/// single value.
#[test]
#[ignore = "slow"]
fn job_reads_consistent_snapshot() {
    const KEYS: usize = 400;
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::start(dir.path());
    let set_all = |client: &Client, round: usize| {
        let sets = (0..KEYS).map(|number| Op::Set {
            key: format!("in/{number}").into(),
            value: round.to_string().into(),
        });
        client.transaction([], sets).expect("written").expect("nothing to compare");
    };
    set_all(&store.client, 0);
    let stop = std::sync::atomic::AtomicBool::new(false);
    let rounds = std::sync::atomic::AtomicUsize::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(std::sync::atomic::Ordering::SeqCst) {
                let round = rounds.load(std::sync::atomic::Ordering::SeqCst) + 1;
                set_all(&store.client, round);
                rounds.store(round, std::sync::atomic::Ordering::SeqCst);
            }
        });
        for number in 0..6 {
            let before = rounds.load(std::sync::atomic::Ordering::SeqCst);
            let output = dir.path().join(format!("out-{number}"));
            // Use many slow map tasks.
            let mapper = "sleep 0.05; cut -f 2";
            let mut command = job(&["--mapper", mapper, "--reducer", "uniq -c", "--reduces", "1"]);
            command.args(["--split-size", "300", "--input", &store.url(number % 3, "in/")]);
            succeed(command.arg("--output").arg(&output));
            let text = String::from_utf8(merged_output(&output)).expect("text");
            let words: Vec<usize> =
                text.split_whitespace().map(|word| word.parse().expect("a number")).collect();
            assert_eq!((words.len(), words[0]), (2, KEYS), "one value: {text}");
            assert!(words[1] >= before, "what was acknowledged before is seen: {text}");
        }
        stop.store(true, std::sync::atomic::Ordering::SeqCst);
    });
    let rounds = rounds.into_inner();
    assert!(rounds > 10, "{rounds}");
    figure("rounds_of_writes", rounds);
}

/// Returns the partition that the engine assigns to a key.
fn partition_of(key: &str, reduces: u32) -> u32 {
    let hash = key
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash & 0x7fff_ffff) % reduces
}

/// Fencing. A worker is killed while it writes its output, or suspended beyond its lease and
/// resumed after another worker has written everything. The keys must have the values of the last
/// attempt that was allowed to commit. Late writes of the first attempt have no effect.
fn check_fencing(groups: u32) {
    // In a sharded store, each slot takes a separate write.
    let lines = if groups == 1 { 30_000 } else { 4_000 };
    // Two slots, so that the reduce task that waits for the test cannot occupy the only one.
    let mut cluster = MrCluster::start_with(1, 2, Duration::from_secs(2));
    let store =
        Store::with_shape(cluster.root.path(), "", Options::default(), Shape::new(3, groups));
    let input = cluster.path("input");
    let keys: Vec<String> = (0..lines).map(|line| format!("{line:06}")).collect();
    let text: String = keys.iter().map(|key| format!("{key}\tvalue of {key}\n")).collect();
    fs::write(&input, &text).expect("an input");
    let mut first_partition: Vec<&String> =
        keys.iter().filter(|key| partition_of(key, 2) == 0).collect();
    for (round, name) in ["killed", "stopped"].into_iter().enumerate() {
        let key_of = |key: &str| format!("{name}/{key}");
        if groups > 1 {
            // The keys are written in slot order.
            first_partition.sort_by_key(|key| Slot::of(key_of(key).as_bytes()));
        }
        let (first, last) = (first_partition[0], first_partition[first_partition.len() - 1]);
        let value = |key: &str| {
            let found = store.client.get(key_of(key)).expect("read");
            found.map(|found| String::from_utf8(found.value.to_vec()).expect("text"))
        };
        let go = cluster.path(&format!("go-{name}"));
        // Each value records the attempt that wrote it. The second reduce task keeps the job
        // running.
        let reducer = format!(
            "while [ $mapreduce_task_partition = 1 -a ! -e {} ]; do sleep 0.05; done; \
             sed \"s/$/ $mapreduce_task_attempt_id/\"",
            go.display()
        );
        let mut command = Command::new(kontiki());
        command.args(["mr", "run", "--json", "--quiet", "--mapper", "cat", "--reducer", &reducer]);
        command.args(["--reduces", "2", "--split-size", "300000", "--input"]).arg(&input);
        command.args(["--output", &store.url(0, &key_of("")), "--coordinator", &cluster.url()]);
        let mut run = Process::start(command, &cluster.path(&format!("run-{name}")));
        until("the first output key", TIMEOUT, || {
            assert!(run.exit_status().is_none(), "{name}: {}", run.stderr());
            value(first)
        });
        // The worker that was added in the previous round.
        let writer = round;
        match name {
            "killed" => cluster.workers[writer].kill(),
            _ => cluster.workers[writer].signal("STOP"),
        }
        assert_eq!(value(last), None, "the attempt was interrupted before its last key");
        let stale_value = value(first).expect("the first key");
        cluster.add_worker();
        until("another attempt to write everything", TIMEOUT, || {
            value(last).filter(|value| value[15..] != stale_value[15..])
        });
        if name == "stopped" {
            let known = |cluster: &MrCluster| cluster.job().map(|job| job["running"].clone());
            let before = known(&cluster);
            cluster.workers[writer].signal("CONT");
            std::thread::sleep(Duration::from_secs(2));
            figure("running_before_and_after", format!("{before:?} {:?}", known(&cluster)));
        }
        fs::write(&go, "").expect("release the other reduce task");
        let status = run.wait(TIMEOUT);
        assert!(status.success(), "{}", run.stderr());
        let report: serde_json::Value = serde_json::from_str(&run.stdout()).expect("JSON");
        assert!(map_stat(&report, "reruns") > 0, "its map outputs were gone: {report}");
        let found = store.read(cluster.root.path(), &key_of(""));
        let found = String::from_utf8(found).expect("text");
        let mut writers = [const { BTreeSet::new() }; 2];
        let mut plain = String::new();
        for line in found.lines() {
            let (pair, writer) = line.rsplit_once(' ').expect("a writer");
            let key = pair.split('\t').next().expect("a key");
            writers[partition_of(key, 2) as usize].insert(writer.to_owned());
            plain += &format!("{pair}\n");
        }
        assert!(plain == text, "{name}: wrong keys: {report}");
        assert!(writers.iter().all(|writers| writers.len() == 1), "{name}: {writers:?}");
        assert!(
            !stale_value.ends_with(writers[0].first().expect("one")),
            "the first one was replaced"
        );
        // Return to a single worker.
        cluster.workers[writer].kill();
    }
}

#[test]
#[ignore = "slow"]
fn fences_output_of_stale_attempt() {
    check_fencing(1);
}

#[test]
#[ignore = "nightly"]
fn nightly_fences_output_of_stale_attempt_when_sharded() {
    check_fencing(3);
}

/// A user empties the prefix of a running job, and another job completes there.
#[test]
#[ignore = "slow"]
fn earlier_job_neither_overwrites_nor_deletes_later_keys() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::start(root.path());
    for (prefix, mode) in [("threads/", ""), ("processes/", "--processes --workers 1")] {
        let dir = Directory::with_files(&[("in", "a 1\nb 2\n"), ("new-go", "")]);
        let output = format!("--output {}", store.url(0, prefix));
        let mut old = start_gated(&dir, "old", &format!("{output} {mode}"));
        let new = format!("{} {output}", gated_job(&dir, "new"));
        dir.fail(&new, &["is not empty"]);
        let nested = format!("{new}nested/");
        dir.fail(&nested, &["belongs to an unfinished job"]);
        let keys = store.keys(prefix);
        assert_eq!(keys.len(), 2, "not only the job key and the owner key: {keys:?}");
        store.client.batch(keys.iter().map(Op::delete)).expect("deleted");
        dir.succeed(&new);
        dir.write("old-go", "");
        assert!(
            !old.wait(TIMEOUT).success() && old.stderr().contains("was removed"),
            "{}",
            old.stderr()
        );
        assert_eq!(store.read(root.path(), prefix), b"newa\t1\nnewb\t2\n");
        dir.succeed(&nested);
    }
}

/// A job that fails, or is invalid from the start, leaves no keys.
#[test]
#[ignore = "slow"]
fn failed_job_reports_error_and_leaves_no_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::start(dir.path());
    store.fill(&sample_pairs(50));
    let check = |arguments: &[&str], expected: &[&str]| {
        let finished = job(arguments).output().expect("run kontiki");
        let stdout = stderr(&finished);
        assert!(!finished.status.success(), "{stdout}");
        for text in expected {
            assert!(stdout.contains(text), "no {text} in {stdout}");
        }
        assert_eq!(store.read(dir.path(), "out/"), b"");
    };
    let (input, output) = (store.url(0, "in/"), store.url(0, "out/"));
    check(&["wc", "--input", &store.url(0, "absent/"), "--output", &output], &["there is no key"]);
    check(&["wc", "--input", &input, "--output", &store.url(0, "other/")], &["is not empty"]);
    check(&["wc", "--input", &input, "--output", &store.url(0, "")], &["needs a prefix"]);
    check(&["sort", "--input", &input, "--output", &output], &["use a directory"]);
    check(&["wc", "--input", "kontiki://here/x", "--output", &output], &["HOST:PORT"]);
    check(
        &["wc", "--input", "kontiki://127.0.0.1:1/x", "--output", &output],
        &["cannot reach a store at 127.0.0.1:1"],
    );
    for mode in [&[][..], &["--processes"]] {
        let failing = ["--mapper", "cat", "--reducer", "cat; exit 3", "--attempts", "2"];
        let ends = ["--input", &input, "--output", &output];
        check(&[&failing[..], &ends, mode].concat(), &["exit"]);
    }
}

/// `mr run` and its workers take the password from a flag, else from `--config`, else from the
/// environment.
#[test]
#[ignore = "slow"]
fn authenticates_with_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("password");
    fs::write(&file, "swordfish\n").expect("written");
    let settings = format!("requirepass-file = {:?}", file.display().to_string());
    let options = Options::default().password("swordfish");
    let store = Store::start_with(dir.path(), &settings, options);
    store.client.set("in/1", "the sea").expect("written");
    let (input, output) = (store.url(0, "in/"), store.url(0, "out/"));
    let arguments = ["wc", "--processes", "--input", &input, "--output", &output];
    let finished = job(&arguments).output().expect("run kontiki");
    assert!(stderr(&finished).contains("needs the client password"), "{}", stderr(&finished));
    succeed(job(&arguments).env("KONTIKI_PASSWORD_FILE", &file));
    assert!(store.client.get("out/sea").expect("read").is_some());

    let wrong = dir.path().join("wrong.toml");
    fs::write(&wrong, "requirepass = \"wrong\"\n").expect("written");
    for (prefix, config, flag) in
        [("file/", dir.path().join("store.toml"), None), ("flag/", wrong, Some(&file))]
    {
        let output = store.url(0, prefix);
        let mut command = job(&["wc", "--processes", "--input", &input, "--output", &output]);
        command.arg("--config").arg(config).env("KONTIKI_PASSWORD", "wrong");
        if let Some(file) = flag {
            command.arg("--password-file").arg(file);
        }
        succeed(&mut command);
        assert!(store.client.get(format!("{prefix}sea")).expect("read").is_some());
    }
}

/// A view lives on one node. If that node dies, the job fails with a clear error.
#[test]
#[ignore = "nightly"]
fn nightly_job_fails_when_view_is_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::with_shape(dir.path(), "", Options::default(), Shape::new(3, 1));
    store.fill(&sample_pairs(100));
    let output = dir.path().join("out");
    let mapper = format!("touch {}; sleep 2; cat", dir.path().join("begun").display());
    let arguments = ["--mapper", &mapper, "--reducer", "cat", "--split-size", "200"];
    let mut command = job(&arguments);
    command.args(["--input", &store.url(0, "in/"), "--output"]).arg(&output);
    let mut run = Process::start(command, &dir.path().join("run-log"));
    until("a map to begin", TIMEOUT, || dir.path().join("begun").exists().then_some(()));
    store.cluster.nodes[0].signal("KILL");
    assert!(!run.wait(TIMEOUT).success());
    let stdout = run.stderr();
    assert!(stdout.contains("as of index") && stdout.contains(&store.addresses[0]), "{stdout}");
    assert!(!output.exists(), "nothing is left");
}
