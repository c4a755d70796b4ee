//! `kontiki import` from an RDB file and from a live redis-server, compared key by key.
//!
//! `tests/golden/rdb` holds files saved by newer servers after running `commands.txt`, of which
//! each server supports a subset.

use std::path::Path;
use std::process::{Command, Output};

use kontiki_testkit::redis::Reference;

use crate::support::{Cluster, Redis, WireClient, golden, kontiki, scaled, temp_dir, until};

/// Creates keys of all types: several with an expiry, some in other databases, and one large key
/// per type.
const FILL: &str = "
    local count, large = tonumber(ARGV[1]), tonumber(ARGV[2])
    for at = 1, count do
        local many = at == 1 and large or at % 9 + 1
        redis.call('SET', 'string:' .. at, string.rep('v', at % 50) .. at)
        for one = 1, many do
            redis.call('RPUSH', 'list:' .. at, one .. string.rep('x', at % 70))
            redis.call('SADD', 'set:' .. at, at % 2 == 0 and one or 'm' .. one)
            redis.call('HSET', 'hash:' .. at, 'f' .. one, one)
            redis.call('ZADD', 'zset:' .. at, one / 4, 'm' .. one)
            redis.call('XADD', 'stream:' .. at, one .. '-1', 'f', one)
        end
        redis.call('XGROUP', 'CREATE', 'stream:' .. at, 'g', '0')
        redis.call('XREADGROUP', 'GROUP', 'g', 'me', 'COUNT', 1, 'STREAMS', 'stream:' .. at, '>')
        if at % 3 == 0 then redis.call('PEXPIRE', 'hash:' .. at, 9000000) end
    end
    redis.call('SELECT', 5)
    redis.call('SET', 'other', 'database')
    return redis.status_reply('filled')";

/// Stream entries per `XRANGE`. A reply with the whole large stream would exceed `command-bytes-max`.
const PAGE_ENTRIES: usize = 100_000;
/// Commands per pipeline.
const BATCH_COMMANDS: usize = 256;

fn start_source() -> Option<Redis> {
    Redis::start_reference(Reference::Redis7, &["--repl-diskless-sync-delay", "0"])
}

fn import(from: &str, cluster: &Cluster, flags: &[&str]) -> Output {
    let mut command = Command::new(kontiki());
    command.args(["import", from, "--addr", &cluster.nodes[0].grpc]).args(flags);
    command.output().expect("run the command")
}

fn expect_imported(output: &Output) -> String {
    let decode = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}", decode(&output.stderr));
    decode(&output.stdout)
}

/// Returns the commands that read all that `FILL` has stored under the number `at`.
fn reads(at: usize, large: usize) -> Vec<String> {
    let mut reads = vec![
        format!("GET string:{at}"),
        format!("LRANGE list:{at} 0 -1"),
        format!("SMEMBERS set:{at}"),
        format!("HGETALL hash:{at}"),
        format!("PEXPIRETIME hash:{at}"),
        format!("ZRANGE zset:{at} 0 -1 WITHSCORES"),
        format!("XPENDING stream:{at} g"),
        format!("XLEN stream:{at}"),
    ];
    let pages = (0..if at == 1 { large } else { 1 }).step_by(PAGE_ENTRIES);
    reads.extend(
        pages.map(|skip| format!("XRANGE stream:{at} {} + COUNT {PAGE_ENTRIES}", skip + 1)),
    );
    reads
}

/// Puts a command's reply into a server-independent order.
fn normalize(command: &str, mut reply: Vec<String>) -> Vec<String> {
    if command.starts_with("SMEMBERS") {
        reply.sort();
    }
    if command.starts_with("HGETALL") {
        let pairs = reply.split_off(1);
        let mut pairs: Vec<_> = pairs.chunks(2).map(<[String]>::to_vec).collect();
        pairs.sort();
        reply.extend(pairs.concat());
    }
    reply
}

fn compare(redis: &Redis, cluster: &Cluster, count: usize, large: usize) {
    let mut clients = [WireClient::new(&redis.address), WireClient::new(&cluster.nodes[1].resp)];
    let (large_reads, small_reads): (_, Vec<_>) =
        (reads(1, large), (2..=count).flat_map(|at| reads(at, large)).collect());
    for batch in large_reads.chunks(1).chain(small_reads.chunks(BATCH_COMMANDS)) {
        let [theirs, ours] = clients.each_mut().map(|client| client.pipeline(batch));
        for ((command, theirs), ours) in batch.iter().zip(theirs).zip(ours) {
            assert!(!["*0", "$-1", ":0", ":-2"].contains(&&*theirs[0]), "{command} is empty");
            assert_eq!(normalize(command, ours), normalize(command, theirs), "{command}");
        }
    }
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&["SELECT", "5"]), ["+OK"]));
    let [theirs, ours] = clients.each_mut().map(|client| client.call(&["GET", "other"]));
    assert_eq!(ours, theirs);
}

#[test]
#[ignore = "slow"]
fn imports_from_rdb_file_and_live_server() {
    let Some(redis) = start_source() else { return };
    let (count, large) = (scaled(3000, 150), scaled(100_000, 20_000));
    let mut client = WireClient::new(&redis.address);
    let filled = client.call(&["EVAL", FILL, "0", &count.to_string(), &large.to_string()]);
    assert_eq!(filled, ["+filled"]);
    assert_eq!(client.call(&["SAVE"]), ["+OK"]);
    let dump = redis.dir.path().join("dump.rdb");
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 2);

    let file = std::fs::read(&dump).expect("a file");
    let (truncated, altered) = (dir.join("cut.rdb"), dir.join("altered.rdb"));
    std::fs::write(&truncated, &file[..file.len() / 2]).expect("written");
    let middle = file.len() / 2;
    let other = [&file[..middle], &[file[middle] ^ 1], &file[middle + 1..]].concat();
    std::fs::write(&altered, other).expect("written");
    for path in [&truncated, &altered] {
        let rejected = import(&path.display().to_string(), &cluster, &[]);
        assert!(!rejected.status.success(), "{}", path.display());
    }

    let keys = format!("{} keys imported, 0 left out", 6 * count + 1);
    let output = expect_imported(&import(&dump.display().to_string(), &cluster, &[]));
    assert!(output.contains(&keys), "{output}");
    compare(&redis, &cluster, count, large);
    let url = format!("redis://{}", redis.address);
    let rejected = import(&url, &cluster, &[]);
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("--replace"));
    for snapshots in ["+replconf", "-replconf"] {
        assert_eq!(WireClient::new(&cluster.nodes[0].resp).call(&["FLUSHALL"]), ["+OK"]);
        assert_eq!(client.call(&["ACL", "SETUSER", "default", snapshots]), ["+OK"]);
        let output = expect_imported(&import(&url, &cluster, &[]));
        assert!(output.contains(&keys), "{output}");
        compare(&redis, &cluster, count, large);
    }
}

fn small_cluster(dir: &Path) -> Cluster {
    Cluster::any(1, dir, 2)
}

/// Asserts that an import failed because of skipped items, and returns them.
fn skipped_items(output: &Output) -> Vec<String> {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && errors.contains("--allow-partial"), "{errors}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let lines = stdout.lines().filter_map(|line| line.strip_prefix("left out: "));
    let mut lines: Vec<_> = lines.map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
#[ignore = "slow"]
fn imports_newer_rdb_versions_and_lists_skipped_keys() {
    let (_root, dir) = temp_dir();
    let store = small_cluster(&dir);
    let mut client = store.client(0);
    for (name, idempotent) in [("redis-7.4", "1"), ("redis-8.8", "2"), ("valkey-9.1", "1")] {
        let file = golden(&format!("rdb/{name}.rdb")).display().to_string();
        let mut expected = Vec::new();
        if name == "redis-8.8" {
            expected.push(("array", "a value of the type array"));
            expected.push(("vectors", "a value of the module type vectorset"));
        }
        let line = |(key, reason): &(&str, &str)| format!("key \"{key}\" of database 0: {reason}");
        let mut expected: Vec<_> = expected.iter().map(line).collect();
        if name == "redis-8.8" {
            let state = "the deduplication state of XADD IDMP";
            expected.push(format!("{state} in key \"idempotent\" of database 0: not supported"));
        }
        for flags in [&["--check"][..], &[]] {
            let output = import(&file, &store, flags);
            if expected.is_empty() {
                expect_imported(&output);
            } else {
                assert_eq!(skipped_items(&output), expected, "{name}");
            }
        }
        let owner = if name == "redis-8.8" { "\n1\nme\n1" } else { "me\n2" };
        for (read, reply) in [
            ("DBSIZE", "11"),
            ("HPEXPIRETIME ttl:small FIELDS 2 a b", "4102444800000\n-1"),
            ("HPEXPIRETIME ttl:large FIELDS 2 a b", "4102444800000\n-1"),
            ("GET text", "hello"),
            ("PEXPIRETIME expiring", "4102444800000"),
            ("LRANGE list 0 -1", "a\n2\nc"),
            ("SMEMBERS set", "7"),
            ("ZRANGE zset 0 -1 WITHSCORES", "a\n1.5\nb\ninf"),
            ("HGETALL hash", "a\n1"),
            ("HGETALL persisted", "a\n1"),
            ("XLEN idempotent", idempotent),
            ("XPENDING stream g", &format!("2\n1-1\n2-1\n{owner}")),
            ("XAUTOCLAIM stream g you 0 0 JUSTID", "0-0\n1-1\n2-1\n"),
            ("SELECT 5", "OK"),
            ("GET other", "database"),
            ("SELECT 0", "OK"),
        ] {
            assert_eq!(client.text(&read.split(' ').collect::<Vec<_>>()), reply, "{name}: {read}");
        }
        client.text(&["SET", "array", "old"]);
        expect_imported(&import(&file, &store, &["--mirror", "--allow-partial"]));
        assert_eq!(client.text(&["DEL", "array"]), u8::from(!expected.is_empty()).to_string());
        let stdout = expect_imported(&import(&file, &store, &["--replace", "--allow-partial"]));
        assert!(expected.iter().all(|line| stdout.contains(line)), "{stdout}");
        assert!(stdout.contains("12 keys imported"), "{stdout}");
        client.text(&["FLUSHALL"]);
    }

    // RDB files before version 5 have no checksum.
    let old = dir.join("old.rdb");
    for (version, is_valid) in [(1, true), (4, true), (5, false)] {
        let header = format!("REDIS{version:04}");
        std::fs::write(&old, [header.as_bytes(), b"\xfe\0\0\x01k\x01v\xff"].concat())
            .expect("a file");
        let output = import(&old.display().to_string(), &store, &[]);
        assert_eq!(output.status.success(), is_valid, "version {version}");
        assert_eq!(client.text(&["DEL", "k"]), u8::from(is_valid).to_string());
    }
}

/// Writes one importable key, and one key for each reason to skip it.
const UNIMPORTABLE: &str = r"
    redis.call('SET', 'fits', 1)
    redis.call('SET', string.rep('k', 60001), 1)
    redis.call('SETRANGE', 'long string', 47000000, 'x')
    redis.call('RPUSH', 'long element', string.rep('x', 47000000))
    for _, database in ipairs({'\1', '\16', '\17'}) do
        redis.call('SET', '\255db\254\253' .. database .. 'users', 1)
    end
    return redis.status_reply('filled')";

#[test]
#[ignore = "slow"]
fn skips_overlong_and_reserved_keys() {
    let Some(redis) = start_source() else { return };
    let mut source = WireClient::new(&redis.address);
    assert_eq!(source.call(&["EVAL", UNIMPORTABLE, "0"]), ["+filled"]);
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    assert_eq!(source.call(&["FUNCTION", "LOAD", library]), ["$lib"]);
    assert_eq!(source.call(&["SAVE"]), ["+OK"]);
    let (_root, dir) = temp_dir();
    let store = small_cluster(&dir);
    let mut client = store.client(0);
    client.text(&["ACL", "SETUSER", "app", "on"]);
    let file = redis.dir.path().join("dump.rdb").display().to_string();
    source.run("ACL SETUSER scanner on nopass ~* +@all -replconf");
    let urls = ["", "scanner:any@"].map(|user| format!("redis://{user}{}", redis.address));
    for from in urls.into_iter().chain([file]) {
        let lines = skipped_items(&import(&from, &store, &[]));
        let count = |word| lines.iter().filter(|line| line.contains(word)).count();
        let counts = ["kkk", "long string", "long element", "reserved"].map(count);
        assert_eq!((counts, lines.len()), ([1, 1, 1, 3], 6), "{lines:?}");
        assert_eq!(client.text(&["FCALL", "f", "0"]), "1");
        client.text(&["FUNCTION", "FLUSH"]);
        assert_eq!(client.text(&["ACL", "USERS"]), "app\ndefault");
        assert_eq!(client.text(&["KEYS", "*"]), "fits");
        let keyspace = client.text(&["INFO", "keyspace"]);
        assert!(!keyspace.contains("db1"), "{keyspace}");

        // The old copy of a skipped key is no surplus.
        client.text(&["MSET", "long string", "old", "surplus", "old"]);
        expect_imported(&import(&from, &store, &["--mirror", "--allow-partial"]));
        assert_eq!(client.text(&["MGET", "long string", "surplus"]), "old\n");
        client.text(&["FUNCTION", "FLUSH"]);
        client.text(&["FLUSHALL"]);
    }
}

#[test]
#[ignore = "slow"]
fn mirror_deletes_keys_missing_from_source() {
    let Some(redis) = start_source() else { return };
    let (_root, dir) = temp_dir();
    let store = small_cluster(&dir);
    let mut clients =
        [&redis.address, &store.nodes[0].resp].map(|address| WireClient::new(address));
    let [source, ours] = &mut clients;
    let url = format!("redis://{}", redis.address);
    for write in ["MSET stays 1 goes 1", "RPUSH jobs one", "SELECT 2", "MSET stays 2 goes 2"] {
        source.run(write);
    }
    expect_imported(&import(&url, &store, &[]));
    ours.run("ACL SETUSER app on");
    for write in ["DEL goes", "SELECT 0", "DEL goes", "LPOP jobs", "SET stays 3"] {
        source.run(write);
    }
    // Redis refuses until it has reaped the child that sent the import's snapshot.
    until("the save", || (source.run("SAVE") == ["+OK"]).then_some(()));
    let sizes = |ours: &mut WireClient| {
        ["SELECT 2", "SELECT 0"].map(|select| (ours.run(select), ours.run("DBSIZE").concat()).1)
    };
    expect_imported(&import(&url, &store, &["--replace"]));
    assert_eq!(sizes(ours), [":2", ":3"]);
    // A URL that names a database mirrors only that database.
    expect_imported(&import(&format!("{url}/2"), &store, &["--mirror"]));
    assert_eq!(sizes(ours), [":1", ":3"]);
    for from in [url, redis.dir.path().join("dump.rdb").display().to_string()] {
        ours.run("SADD own member");
        expect_imported(&import(&from, &store, &["--mirror"]));
        assert_eq!(sizes(ours), [":1", ":1"], "{from}");
        assert_eq!(ours.run("GET stays"), ["$3"]);
    }
    assert_eq!(ours.run("ACL USERS"), ["*2", "$app", "$default"]);
}
