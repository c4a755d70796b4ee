//! Differential tests of INFO, CLIENT, CONFIG, SLOWLOG, LATENCY and other administration commands
//! against redis-server.
//!
//! Without redis-server, the tests are reported as skipped, unless `CI` is `true`.

use std::collections::BTreeMap;
use std::path::Path;

use tempfile::TempDir;

use crate::support::{Cluster, Redis, WireClient, temp_dir, until};

/// One connection to Redis and one to Kontiki.
struct Pair {
    redis: WireClient,
    ours: WireClient,
    _cluster: Cluster,
    _redis: Redis,
    _root: TempDir,
}

impl Pair {
    /// Starts a single node, whose statistics cover all commands.
    fn start() -> Option<Self> {
        Self::start_with(|dir| Cluster::with_nodes(1, &dir.join("data"), dir, 1))
    }

    fn start_with(launch: fn(&Path) -> Cluster) -> Option<Self> {
        let redis = Redis::start()?;
        let (root, dir) = temp_dir();
        let cluster = launch(&dir);
        Some(Self {
            redis: WireClient::new(&redis.address),
            ours: WireClient::new(&cluster.nodes[0].resp),
            _cluster: cluster,
            _redis: redis,
            _root: root,
        })
    }

    /// Runs the commands on both servers, ignoring the replies.
    fn run(&mut self, lines: &str) {
        for line in lines.lines() {
            self.redis.run(line);
            self.ours.run(line);
        }
    }

    fn compare(&mut self, line: &str) {
        assert_eq!(self.ours.run(line), self.redis.run(line), "{line}");
    }
}

/// Commands that must get identical replies. Features that Kontiki lacks are omitted.
const IDENTICAL_COMMANDS: &str = "client
client nosuch
client kill
client kill id
client kill 192.0.2.1:5
client kill id 0
client kill id x
client kill id 99999999
client kill id 1 addr
client kill addr x laddr y
client kill type nosuch
client kill type normal skipme maybe
client kill type pubsub
client kill user nosuch
client kill user default id 99999999
client kill nosuch x
client list type normal x
client list type nosuch
client list type pubsub
client list id
client list id x
client list id 99999998 99999999
client list nosuch
client no-evict
client no-evict nosuch
client no-evict on
client no-evict off
client getredir
client trackinginfo
client tracking off
client tracking nosuch
client caching yes
client unblock 1
client unblock x
client unblock 1 nosuch
client unblock 1 timeout x
client pause
client pause x
client pause -1
client pause 0
client pause 10 nosuch
client pause 10 write x
client pause 9223372036854775807
client unpause
client unpause x
client id x
client getname
client help x
config
config nosuch
config get
config get maxmemory-policy
config get maxclient? nosuch
config set
config set maxclients
config set maxclients 10000
config set maxclients 9000 timeout 0 maxmemory 0b
config get maxclients
config set maxclients 8000 nosuch 5
config set maxclients 8000 maxclients 7000
config set maxclients 8000 slowlog-max-len x
config set maxclients 8000 databases 2
config get maxclients
config set maxclients x
config set maxmemory nosuch
config set maxmemory-policy NoEviction
config set appendfsync nosuch
config set appendonly maybe
config set slowlog-log-slower-than x
config set latency-monitor-threshold -1
config set hash-max-ziplist-entries 5 list-compress-depth 2 lazyfree-lazy-expire YES
config get hash-max-listpack-entries
config get hash-max-ziplist-entries
config get list-compress-depth
config get lazyfree-lazy-expire
config set hash-max-listpack-entries 2 zset-max-listpack-value 3 set-max-intset-entries 2
hset three a 1 b 2 c 3
object encoding three
hset two a 1 b 2
object encoding two
zadd short 1 abc
object encoding short
zadd long 1 abcd
object encoding long
sadd integers 1 2 3
object encoding integers
config set hz x
config set zset-max-listpack-value -5
config set active-expire-effort 11
config set list-max-ziplist-size 99999999999
config set loglevel nosuch
config set min-replicas-to-write 0
config resetstat x
acl
acl nosuch
acl whoami
acl users
acl list
acl getuser default
acl getuser nosuch
acl cat
acl cat nosuch
module
module list
module nosuch
role
memory purge
memory purge x
slowlog
slowlog nosuch
slowlog get x
slowlog get -2
slowlog get 0
slowlog get 1 2
slowlog len x
slowlog reset
slowlog len
latency
latency nosuch
latency latest
latency history nosuch
latency history
latency graph nosuch
latency reset nosuch
latency reset
latency histogram nosuch
command nosuch
command count x
command getkeys set a b
object
object nosuch
object help x
memory help x
function nosuch
info nosuch
save x
bgsave nosuch
bgsave
lastsave x
shutdown nosuch
shutdown abort
multi
client nosuch
exec
multi
client kill
exec
multi
save
exec
multi
shutdown
exec
multi
client getname
config set timeout 0
client list nosuch
exec
exec
discard";

#[test]
fn admin_commands_match_redis() {
    let Some(mut pair) = Pair::start_with(|dir| Cluster::any(1, dir, 1)) else { return };
    IDENTICAL_COMMANDS.lines().for_each(|line| pair.compare(line));
    // BGSAVE is allowed in a transaction.
    for line in ["multi", "bgsave", "lastsave"] {
        pair.compare(line);
    }
    // Redis may already be saving.
    let [ours, theirs] = [&mut pair.ours, &mut pair.redis].map(|client| client.run("exec"));
    assert_eq!((&*ours[1], ours.len()), ("+Background saving started", theirs.len()));
    for command in ["client", "config", "command", "slowlog", "latency", "memory", "object", "acl"]
    {
        let line = format!("{command} help");
        let names = |reply: Vec<String>| -> Vec<String> {
            let first = reply.iter().filter_map(|line| line.strip_prefix('+')?.split(' ').next());
            first.filter(|word| !word.is_empty()).map(str::to_owned).collect()
        };
        let (ours, theirs) = (names(pair.ours.run(&line)), names(pair.redis.run(&line)));
        assert!(ours.len() > 2 && ours.contains(&"HELP".to_owned()), "{line}: {ours:?}");
        let unknown = ours.iter().find(|name| !theirs.contains(name));
        assert_eq!(unknown, None, "{line}");
    }
}

/// Commands that INFO's statistics count.
const COUNTED_COMMANDS: &str = "config resetstat
set a 1
set b 2 ex 100
set c x
get a
get nosuch
mget a b nosuch
exists a nosuch
ttl nosuch
type a
strlen nosuch
getrange a 0 1
incr c
get
nosuch
client kill
client nosuch
client list nosuch
multi
get a
incr n
incr c
get nosuch
exec
multi
nosuch
exec
getex b
getdel nosuch
set a 2 get
setnx a 1
append a 1
copy a z
copy nosuch z
bitop not y a
bitcount nosuch
persist nosuch
expire nosuch 1
touch a nosuch
object encoding a
rename z w
ping
select 0
select 9
dbsize";

#[test]
fn info_statistics_match_redis() {
    let Some(mut pair) = Pair::start() else { return };
    for line in ["info", "info default", "info all", "info everything", "info cpu SERVER nosuch"] {
        let titles = |reply: Vec<String>| -> Vec<String> {
            reply.concat().lines().filter(|line| line.contains("# ")).map(str::to_owned).collect()
        };
        assert_eq!(titles(pair.ours.run(line)), titles(pair.redis.run(line)), "{line}");
    }
    pair.run(COUNTED_COMMANDS);
    let [ours, theirs] =
        [&mut pair.ours, &mut pair.redis].map(|client| client.fields("info everything"));
    let counts = |fields: &BTreeMap<String, String>| -> Vec<(String, String)> {
        let without_times = |(name, value): (&String, &String)| {
            let counts = value.split(',').filter(|part| !part.starts_with("usec"));
            (name.clone(), counts.collect::<Vec<_>>().join(","))
        };
        let is_count =
            |name: &String| name.starts_with("cmdstat_") || name.starts_with("errorstat_");
        let counts = fields.iter().filter(|(name, _)| is_count(name));
        counts.map(without_times).collect()
    };
    assert_eq!(counts(&ours), counts(&theirs));
    let same = [
        "total_error_replies",
        "total_commands_processed",
        "keyspace_hits",
        "keyspace_misses",
        "total_net_input_bytes",
        "connected_clients",
        "maxclients",
        "expired_keys",
    ];
    for name in same {
        assert_eq!(ours.get(name), theirs.get(name), "{name}");
    }
    // Redis does not always report the average TTL.
    let keys =
        |fields: &BTreeMap<String, String>| fields["db0"].split(",avg").next().map(str::to_owned);
    assert_eq!(keys(&ours), keys(&theirs));
    let ttl: u64 =
        ours["db0"].rsplit('=').next().and_then(|ttl| ttl.parse().ok()).expect("a number");
    assert!((1..=100_000).contains(&ttl), "{ttl}");
    // Every field also exists in Redis, except for Kontiki's extensions.
    let is_extra = |name: &&String| !theirs.contains_key(*name) && !name.starts_with("kontiki_");
    let is_not_latency = |name: &&String| !name.starts_with("latency_percentiles");
    assert_eq!(ours.keys().filter(is_extra).find(is_not_latency), None);

    pair.run("set e 1 px 1");
    for client in [&mut pair.ours, &mut pair.redis] {
        until("the key expires", || {
            (client.fields("info stats")["expired_keys"] == "1").then_some(())
        });
        client.run("config resetstat");
        assert_eq!(client.fields("info stats")["expired_keys"], "0");
        assert_eq!(client.fields("info errorstats").len(), 0);
    }
}

/// Parses the fields of a CLIENT LIST line, in order.
fn client_fields(line: &str) -> Vec<(String, String)> {
    let fields =
        line.trim_start_matches('$').split_whitespace().filter_map(|it| it.split_once('='));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn client_list_and_slowlog_match_redis() {
    let Some(mut pair) = Pair::start() else { return };
    let same =
        ["name", "flags", "db", "multi", "argv-mem", "cmd", "user", "redir", "resp", "events"];
    for before in ["ping", "client setname n", "client no-evict on", "readonly"] {
        pair.run(before);
        let [ours, theirs] = [&mut pair.ours, &mut pair.redis]
            .map(|client| client_fields(&client.run("client info")[0]));
        let names = |fields: &[(String, String)]| -> Vec<String> {
            fields.iter().map(|(name, _)| name.clone()).collect()
        };
        assert_eq!(names(&ours), names(&theirs));
        let comparable = |fields: &[(String, String)]| -> Vec<(String, String)> {
            fields.iter().filter(|(name, _)| same.contains(&name.as_str())).cloned().collect()
        };
        // Redis rejects READONLY outside cluster mode.
        if before != "readonly" {
            assert_eq!(comparable(&ours), comparable(&theirs), "after {before}");
        }
    }

    pair.run("slowlog reset\nconfig set slowlog-log-slower-than 0");
    let long = format!("set k {}", "x".repeat(200));
    let many = format!("del{}", " k".repeat(40));
    for line in ["get k", &long, &many, "client getname", "hello 2 auth default x", "set k"] {
        pair.run(line);
        let arguments = |reply: Vec<String>| reply[5..].to_vec();
        let [ours, theirs] =
            [&mut pair.ours, &mut pair.redis].map(|client| arguments(client.run("slowlog get 1")));
        // The last two elements are the client's address and name.
        assert_eq!(ours[..ours.len() - 2], theirs[..theirs.len() - 2], "{line}");
        assert_eq!(ours.last(), theirs.last());
    }
    pair.run("config set slowlog-log-slower-than 10000\nconfig set slowlog-max-len 2");
    pair.compare("slowlog len");
    let calls = |reply: Vec<String>| reply[..5].to_vec();
    let line = "latency histogram get client|getname";
    assert_eq!(calls(pair.ours.run(line)), calls(pair.redis.run(line)));
}
