//! `maxmemory`: eviction, and rejection of writes under `noeviction`.

use kontiki_testkit::shape::Shape;

use crate::support::{Client, Cluster, await_balanced_leaders, temp_dir, until};

/// Returns a numeric field of INFO.
fn info(client: &mut Client, field: &str) -> u64 {
    let info = client.text(&["INFO", "everything"]);
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("{field}: {info}"))
}

fn set_maxmemory(cluster: &Cluster, bytes: &str, policy: &str) {
    let mut client = cluster.client(1);
    let set = ["CONFIG", "SET", "maxmemory", bytes, "maxmemory-policy", policy];
    assert_eq!(client.text(&set), "OK");
    // Wait for both settings to reach every node. The policy may be the default.
    let get = ["CONFIG", "GET", "maxmemory", "maxmemory-policy"];
    let settings = client.text(&get);
    for node in 0..cluster.nodes.len() {
        let mut client = cluster.client(node);
        let is_set = |client: &mut Client| (client.text(&get) == settings).then_some(());
        until("the settings at every node", || is_set(&mut client));
    }
}

fn check_lru_keeps_hot_keys(groups: u32) {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, groups);
    if groups > 1 {
        // Both the old and the new leader may count the evictions just before a transfer.
        await_balanced_leaders(&cluster.nodes, Shape::new(3, groups).or_selected());
    }
    set_maxmemory(&cluster, "1mb", "allkeys-lru");
    let mut client = cluster.client(0);
    let value = "x".repeat(2000);
    assert_eq!(client.text(&["SET", "used", &value]), "OK");
    for key in 0..3000 {
        assert_eq!(client.text(&["SET", &format!("key:{key}"), &value]), "OK");
        if key % 10 == 0 {
            // In most runs, this is not the node that evicts.
            assert_eq!(cluster.client(2).text(&["STRLEN", "used"]), "2000", "after {key}");
        }
    }
    // Eviction may still be catching up with the last writes.
    let remaining = until("fewer keys", || {
        let remaining: u64 = client.text(&["DBSIZE"]).parse().expect("a number");
        let evicted: u64 = match groups {
            1 => info(&mut client, "evicted_keys"),
            _ => (0..cluster.nodes.len())
                .map(|node| info(&mut cluster.client(node), "evicted_keys"))
                .sum(),
        };
        (remaining <= 512 && remaining + evicted == 3001).then_some(remaining)
    });
    assert!(remaining > 300, "{remaining} keys are left");
}

#[test]
#[ignore = "nightly"]
fn nightly_lru_keeps_hot_keys_in_one_group() {
    check_lru_keeps_hot_keys(1);
}

#[test]
#[ignore = "slow"]
fn lru_keeps_hot_keys_when_sharded() {
    check_lru_keeps_hot_keys(3);
}

#[test]
#[ignore = "slow"]
fn full_store_accepts_writes_that_need_no_memory() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let mut client = cluster.client(0);
    for key in ["a", "b", "c"] {
        assert_eq!(client.text(&["RPUSH", key, &"x".repeat(500), "y"]), "2");
    }
    set_maxmemory(&cluster, "1000", "noeviction");
    assert_eq!(info(&mut client, "maxmemory"), 1000);
    let is_rejected = |client: &mut Client, command: &[&str]| {
        client.run(command).is_err_and(|error| error.starts_with("OOM command not allowed"))
    };
    for node in 0..cluster.nodes.len() {
        let mut client = cluster.client(node);
        // The write may still succeed while the new limit spreads, so it must not touch `a`.
        let grows = ["RPUSH", "c", "z"];
        until("a rejection", || is_rejected(&mut client, &grows).then_some(()));
        assert!(is_rejected(&mut client, &["EVAL", "return redis.call('SET', 'n', 1)", "1", "n"]));
        client.text(&["MULTI"]);
        // Rejected here if the node already knows that the store is full, otherwise at EXEC.
        let _ = client.run(&["SET", "n", "1"]);
        client.run(&["EXEC"]).expect_err("an error");
        assert_eq!(client.text(&["EXPIRE", "a", "1000"]), "1");
        assert_eq!(client.text(&["EVAL", "return redis.call('LLEN', 'a')", "1", "a"]), "2");
        assert_eq!(client.text(&["EXISTS", "n"]), "0");
    }
    assert_eq!(client.text(&["RPOP", "a"]), "y");
    assert_eq!(client.text(&["DEL", "a", "b"]), "2");
    until("free memory", || client.run(&["SET", "n", "1"]).ok());
    set_maxmemory(&cluster, "0", "noeviction");
    assert_eq!(client.text(&["SET", "n", &"x".repeat(5000)]), "OK");
}

/// Hash tags of the three groups.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

fn is_oom(client: &mut Client, command: &[&str]) -> bool {
    client.run(command).is_err_and(|error| error.starts_with("OOM command not allowed"))
}

#[test]
#[ignore = "slow"]
fn single_queue_can_fill_sharded_store_and_drain() {
    const WORK: &str =
        "local job = redis.call('LPOP', KEYS[1]) redis.call('INCR', KEYS[2]) return #job";
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    set_maxmemory(&cluster, "1000000", "noeviction");
    let mut client = cluster.client(0);
    let (queue, job) = ("{b}queue", "x".repeat(10_000));
    let jobs = (0..200).take_while(|_| !is_oom(&mut client, &["RPUSH", queue, &job])).count();
    assert!((90..=110).contains(&jobs), "{jobs} jobs of 10,000 bytes");
    // Lower the limit, so that the store stays full while some jobs are popped.
    set_maxmemory(&cluster, "500000", "noeviction");
    for tag in TAGS {
        let set = ["SET", &format!("{tag}other"), "1"];
        until("a rejection in every group", || is_oom(&mut client, &set).then_some(()));
    }
    assert!(is_oom(&mut client, &["MSET", "{b}new", "1", "{a}new", "1"]));
    for counter in ["{b}done", "{a}done"] {
        let with = |script| ["EVAL", script, "2", queue, counter];
        assert_eq!(client.text(&with(WORK)), "10000");
        assert!(is_oom(&mut client, &with("return redis.call('INCR', KEYS[2])")));
        let caught = with("return redis.pcall('INCR', KEYS[2]).err");
        assert!(client.text(&caught).starts_with("OOM"));
        assert!(is_oom(&mut client, &with("#!lua\nreturn redis.call('LPOP', KEYS[1])")));
        assert_eq!(client.text(&with("#!lua flags=no-writes\nreturn 1")), "1");
        let exempt = with("#!lua flags=allow-oom\nreturn redis.call('INCR', KEYS[2])");
        assert_eq!(client.text(&exempt), "2");
    }
    assert_eq!(client.text(&["LLEN", queue]), (jobs - 2).to_string());
    client.text(&["DEL", queue]);
    until("free memory in another group", || client.run(&["SET", "{c}new", "1"]).ok());
}

#[test]
#[ignore = "slow"]
fn growth_evicts_keys_of_other_groups() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    set_maxmemory(&cluster, "1000000", "volatile-lru");
    let mut client = cluster.client(0);
    let value = "x".repeat(10_000);
    for key in 0..80 {
        client.text(&["SET", &format!("{{a}}cached:{key}"), &value, "EX", "1000"]);
    }
    assert_eq!(client.text(&["DBSIZE"]), "80", "one group may use more than a third");
    for _ in 0..80 {
        client.text(&["RPUSH", "{b}queue", &value]);
    }
    let keys = || client.text(&["DBSIZE"]).parse::<u32>().ok().filter(|keys| *keys <= 21);
    assert!(until("evictions", keys) >= 15);
    let push = ["RPUSH", "{b}queue", &value];
    until("a rejection", || is_oom(&mut client, &push).then_some(()));
}

/// Writes `count` keys with values of `bytes`, and fails if one is rejected.
fn fill(client: &mut Client, name: &str, count: usize, bytes: usize) {
    let value = "x".repeat(bytes);
    let keys: Vec<String> = (0..count).map(|key| format!("{name}:{key}")).collect();
    for keys in keys.chunks((100_000 / bytes).clamp(1, 500)) {
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        assert_eq!(client.text(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()), "OK");
    }
}

#[test]
#[ignore = "slow"]
fn flush_and_reshard_of_a_full_store_evict_nothing() {
    // The sessions count as 161,000 bytes, and the pages as 1,001,600.
    const LIMIT: &str = "1170000";
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let (mut sessions, mut cache) = (cluster.client(0), cluster.client(1));
    cache.text(&["SELECT", "1"]);
    set_maxmemory(&cluster, LIMIT, "allkeys-lru");
    fill(&mut sessions, "session", 2000, 3);
    fill(&mut cache, "page", 20, 50_000);
    for (policy, slots) in [("allkeys-lru", "0-511"), ("noeviction", "512-1023")] {
        set_maxmemory(&cluster, LIMIT, policy);
        assert_eq!(cache.text(&["FLUSHDB"]), "OK");
        fill(&mut cache, "page", 20, 50_000);
        cluster.cluster(2, &["move", "--slots", slots, "--to", "3"]);
        assert_eq!([sessions.text(&["DBSIZE"]), cache.text(&["DBSIZE"])], ["2000", "20"]);
    }
    fill(&mut cache, "excess", 1, 50_000);
    until("a rejection", || is_oom(&mut sessions, &["SET", "session:0", "xxx"]).then_some(()));
}
