//! A comparison by ordinary read commands, which shares no code with `kontiki import --compare`.

use std::collections::BTreeMap;

use super::program::DATABASES;
use crate::support::WireClient;

/// The function libraries, and the value and deadline of each key.
pub(super) type Dataset = BTreeMap<String, Vec<String>>;

/// Asserts that two idle servers have the same keys, values, deadlines and function libraries.
#[track_caller]
pub(super) fn assert_equal(source: &str, store: &str) {
    let [source, store] = [source, store].map(|address| read(&mut WireClient::new(address)));
    for key in source.keys().chain(store.keys()) {
        assert_eq!(source.get(key), store.get(key), "{key} in the source (left) and the store");
    }
}

/// Reads an idle server, and leaves database 0 selected.
pub(super) fn read(client: &mut WireClient) -> Dataset {
    let mut libraries = client.run("FUNCTION LIST WITHCODE");
    libraries.sort();
    let mut all = BTreeMap::from([("libraries".to_owned(), libraries)]);
    for database in DATABASES.into_iter().rev() {
        // A cluster node has only database 0.
        if client.run(&format!("SELECT {database}"))[0].contains("cluster mode") {
            continue;
        }
        for key in &client.run("KEYS *")[1..] {
            let mut value = read_value(client, &key[1..]);
            // KEYS may list a hash whose fields have all expired.
            if !value.is_empty() {
                value.extend(client.call(&["PEXPIRETIME", &key[1..]]));
                all.insert(format!("{} of database {database}", &key[1..]), value);
            }
        }
    }
    all
}

fn read_value(client: &mut WireClient, key: &str) -> Vec<String> {
    let mut run = |line: &str| client.run(&line.replacen("KEY", key, 1));
    let sorted = |mut lines: Vec<String>| {
        lines.sort();
        lines
    };
    match &run("TYPE KEY")[0][1..] {
        "none" => Vec::new(),
        "string" if key.starts_with("sketch") => run("PFCOUNT KEY"),
        // The client's text conversion would hide differences in binary values.
        "string" => run("EVAL_RO return{redis.call('GET',ARGV[1]):byte(1,-1)} 0 KEY"),
        "list" => run("LRANGE KEY 0 -1"),
        "set" => sorted(run("SMEMBERS KEY")),
        // Versions differ in how they print a score.
        "zset" => (run("ZRANGE KEY 0 -1 WITHSCORES").into_iter())
            .map(|line| line[1..].parse().map_or(line, |score: f64| (score + 0.0).to_string()))
            .collect(),
        "hash" => {
            let fields = run("HGETALL KEY");
            let fields = fields[1..].chunks(2).map(|pair| {
                // Redis 7.0 replies with an error, which has one line.
                let deadline = run(&format!("HPEXPIRETIME KEY FIELDS 1 {}", &pair[0][1..]));
                format!("{pair:?} {}", deadline.get(1).map_or(":-1", String::as_str))
            });
            sorted(fields.collect())
        }
        "stream" => {
            let mut lines = run("XRANGE KEY - +");
            let (info, groups) = (run("XINFO STREAM KEY"), run("XINFO GROUPS KEY"));
            for name in ["$last-generated-id", "$entries-added", "$max-deleted-entry-id"] {
                lines.extend(values_of(name, &info));
            }
            lines.extend(values_of("$last-delivered-id", &groups));
            for group in values_of("$name", &groups) {
                // Each entry has a header, an id, a consumer, an idle time and a delivery count.
                let pending = run(&format!("XPENDING KEY {} - + 100000", &group[1..]));
                lines.push(group);
                lines.extend(pending[1..].chunks(5).map(|it| [&*it[1], &it[2], &it[4]].concat()));
            }
            lines
        }
        other => panic!("{key} has the type {other}"),
    }
}

fn values_of(name: &str, lines: &[String]) -> Vec<String> {
    lines.windows(2).filter(|pair| pair[0] == name).map(|pair| pair[1].clone()).collect()
}
