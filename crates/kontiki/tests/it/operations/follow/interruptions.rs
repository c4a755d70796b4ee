//! Imports and exports with a fault at every request that they send to Redis.
//!
//! After each run:
//! - Each key is whole: its value and deadline are both old, or both new.
//! - A key is deleted only by `--mirror`, and only if the source lacked it.
//! - After exit code 0, every key that did not change meanwhile has arrived.
//! - Without `--replace` or `--mirror`, a key that a client created in the target is kept.

use std::collections::BTreeSet;

use kontiki_testkit::redis::Reference;

use super::dataset::{self, Dataset};
use super::fixture::{LIBRARY, Migration, run_all};
use super::interceptor::{Interceptor, Verdict};
use super::redis_cluster::RedisCluster;
use crate::support::{WireClient, is_full};

const MODES: [&str; 3] = [" --mirror", " --replace", ""];
const STAGING_KEYS: &str = "*:kontiki-export:*";

const SOURCE: &str = "SELECT 1; SADD set a b; SELECT 0; SET changed old; SET deleted old; \
    RPUSH raced a b; HSET fields a 1 b 2; HPEXPIREAT fields 5000000000000 FIELDS 1 a; \
    PEXPIREAT fields 6000000000000";
const SOURCE_WRITES: &str = "SET changed new PXAT 5000000000000; DEL deleted; SET created new";
/// The target's keys before a run that may overwrite them.
const TARGET: &str = "SELECT 1; SADD set stale; SET surplus 1; SELECT 0; MSET changed stale \
    deleted stale surplus 1; HSET fields stale 1; HSET large stale 1";
/// The keys that a client sets in the target during a run.
const CLIENT_KEYS: [&str; 4] = ["raced", "fields", "large", "own"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Disconnect,
    Busy,
    /// Clients write to both sides.
    Writes,
    /// The target evicts the staging keys.
    Eviction,
    /// The target reaches its `maxmemory`.
    Full,
    /// A slot moves from this primary to the other.
    SlotMove(usize),
    /// Its keys move, but the migration does not end.
    KeyMove(usize),
    /// It moves, and comes back before the next request.
    RoundTrip(usize),
}

/// A run, and the request before which its fault strikes.
#[derive(Clone, Copy, Debug)]
struct Trial {
    mode: &'static str,
    fault: Fault,
    request: usize,
    /// Whether the source grants snapshots. An import scans it otherwise.
    has_snapshots: bool,
}

/// Runs trials for each request, until one is past the last. Unless `is_exhaustive`, the first fault
/// strikes at every request and one of the others at every second, and the modes take turns.
fn for_every_request(
    faults: &[Fault],
    has_snapshots: bool,
    is_exhaustive: bool,
    mut run: impl FnMut(Trial) -> bool,
) {
    for request in 0.. {
        let mut has_struck = false;
        for (index, &fault) in faults.iter().enumerate() {
            let has_turn = index == 0 || request % (2 * faults.len() - 2) == 2 * index - 1;
            let turn = (request + request / MODES.len()) % MODES.len();
            for (number, mode) in MODES.into_iter().enumerate() {
                if is_exhaustive || has_turn && number == turn {
                    has_struck |= run(Trial { mode, fault, request, has_snapshots });
                }
            }
        }
        if !has_struck {
            return assert!(
                request > if has_snapshots { 8 } else { 20 },
                "only {request} requests"
            );
        }
    }
}

/// The result of a trial.
struct Outcome {
    trial: Trial,
    has_struck: bool,
    is_success: bool,
    output: String,
}

impl Trial {
    /// Runs a command, and calls `strike` with the distance of each request from the chosen one on.
    fn run(
        self,
        migration: &Migration,
        interceptor: &Interceptor,
        line: &str,
        mut strike: impl FnMut(usize),
    ) -> Outcome {
        let (mut count, mut previous) = (0_usize, String::new());
        let process = migration.spawn_command(&format!("{line}{}", self.mode));
        let (is_success, output) = interceptor.run(process, |request| {
            if !self.has_snapshots && request.starts_with("REPLCONF") {
                return Verdict::Forbid;
            }
            // The samples of the URL are alike, and count once.
            if std::mem::replace(&mut previous, request.to_owned()) == request
                && request.starts_with("INFO")
            {
                return Verdict::Forward;
            }
            count += 1;
            match (count.checked_sub(self.request + 1), self.fault) {
                (Some(0), Fault::Disconnect) => return Verdict::Disconnect,
                (Some(0), Fault::Busy) => return Verdict::Busy,
                (Some(distance), _) => strike(distance),
                (None, _) => {}
            }
            Verdict::Forward
        });
        Outcome { trial: self, has_struck: count > self.request, is_success, output }
    }
}

impl Outcome {
    /// Checks the invariants, given each side's keys before and after the run, and those that a
    /// client wrote to the target. Returns whether the fault has struck.
    fn check(&self, source: [&Dataset; 2], [old, new]: [&Dataset; 2], written: &Dataset) -> bool {
        let Self { trial, has_struck, is_success, output } = self;
        let is_mirror = trial.mode == " --mirror";
        let is_noticed = !trial.has_snapshots && output.contains("changed during the scan");
        let is_harmless =
            trial.fault == Fault::Writes && !is_noticed && !output.contains("already has");
        assert!(*is_success || *has_struck && !is_harmless, "{trial:?}: {output}");
        let all = source.into_iter().chain([old, new, written]);
        for key in all.flat_map(Dataset::keys).collect::<BTreeSet<_>>() {
            let versions = source.map(|keys| keys.get(key));
            let is_settled = *is_success && versions[0] == versions[1];
            let mut allowed = match written.get(key) {
                Some(value) if trial.mode.is_empty() => vec![Some(value)],
                Some(value) => vec![Some(value), versions[0].or(Some(value))],
                None if is_settled && (is_mirror || versions[0].is_some()) => vec![versions[0]],
                None => versions.into_iter().flatten().map(Some).chain([old.get(key)]).collect(),
            };
            if is_mirror && versions.contains(&None) {
                allowed.push(None);
            }
            let actual = new.get(key);
            let shown = || format!("{actual:?}");
            assert!(allowed.contains(&actual), "{trial:?}: {key} is {:.300}\n{output}", shown());
        }
        *has_struck
    }
}

/// Resets the target for a trial, and returns its keys.
fn reset_target(target: &mut WireClient, trial: Trial) -> Dataset {
    run_all(target, "FLUSHALL; FUNCTION FLUSH");
    if !trial.mode.is_empty() {
        run_all(target, TARGET);
    }
    dataset::read(target)
}

fn write_to_both(source: &mut WireClient, target: &mut WireClient) -> Dataset {
    run_all(source, SOURCE_WRITES);
    let mut written = Dataset::new();
    for key in CLIENT_KEYS {
        run_all(target, &format!("SET {key} c"));
        // The byte `c` without a deadline, in the form of `dataset::read`.
        let value = ["*1", ":99", ":-1"].map(str::to_owned).into();
        written.insert(format!("{key} of database 0"), value);
    }
    written
}

/// Undoes [`SOURCE_WRITES`] if they happened, and returns the source's keys before that.
fn reset_source(source: &mut WireClient, written: &Dataset) -> Option<Dataset> {
    let after = (!written.is_empty()).then(|| dataset::read(source))?;
    run_all(source, "MSET changed old deleted old; DEL created");
    Some(after)
}

#[test]
#[ignore = "slow"]
fn import_from_a_server() {
    let Some(migration) = Migration::small(Reference::Redis7) else { return };
    let (mut source, mut store) = (WireClient::new(&migration.redis.address), migration.store());
    let interceptor = Interceptor::new();
    let line = format!("import redis://{}", interceptor.listen(&migration.redis.address));
    run_all(&mut source, SOURCE);
    source.call(&["FUNCTION", "LOAD", LIBRARY]);
    let before = dataset::read(&mut source);
    let mut run = |trial: Trial| {
        let (old, mut written) = (reset_target(&mut store, trial), Dataset::new());
        let outcome = trial.run(&migration, &interceptor, &line, |distance| {
            if distance == 0 {
                written = write_to_both(&mut source, &mut store);
            }
        });
        let after = reset_source(&mut source, &written);
        let source = [&before, after.as_ref().unwrap_or(&before)];
        outcome.check(source, [&old, &dataset::read(&mut store)], &written)
    };
    for has_snapshots in [true, false] {
        let faults = [Fault::Disconnect, Fault::Writes, Fault::Busy];
        for_every_request(&faults, has_snapshots, is_full(), &mut run);
    }

    // The small form may skip the one request at which a write separates a value from its deadline.
    let mut previous = String::new();
    let (is_success, output) = interceptor.run(
        migration.spawn_command(&format!("{line} --mirror --allow-partial")),
        |request| {
            if std::mem::replace(&mut previous, request.to_owned()) == "DUMP changed" {
                run_all(&mut source, SOURCE_WRITES);
            }
            without_snapshots(request)
        },
    );
    assert!(is_success, "{output}");
    assert_eq!(store.run("GET changed"), ["$new"]);
}

#[test]
#[ignore = "nightly"]
fn nightly_import_from_a_cluster() {
    let Some(migration) = Migration::small(Reference::Redis7) else { return };
    let (interceptor, mut store) = (Interceptor::new(), migration.store());
    let Some(mut cluster) = RedisCluster::start(|address| interceptor.listen(address)) else {
        return;
    };
    let line =
        format!("import --cluster redis://{}", interceptor.listen(&cluster.nodes[2].address));
    let keys = cluster.keys();
    let moves = [Fault::SlotMove, Fault::KeyMove, Fault::RoundTrip].map(|fault| [0, 1].map(fault));
    let mut run = |trial: Trial| {
        let mut old = reset_target(&mut store, trial);
        if !trial.mode.is_empty() {
            run_all(&mut store, "MSET bar stale foo stale");
            old = dataset::read(&mut store);
        }
        let (mut is_migrating, mut away) = (false, None);
        let outcome =
            trial.run(&migration, &interceptor, &line, |distance| match (distance, trial.fault) {
                (0, Fault::SlotMove(from) | Fault::KeyMove(from) | Fault::RoundTrip(from)) => {
                    cluster.move_keys(from, from);
                    (is_migrating, away) = (trial.fault == Fault::KeyMove(from), Some(from));
                    if !is_migrating {
                        cluster.assign(from, 1 - from);
                    }
                }
                (1, Fault::RoundTrip(_)) => move_back(&mut cluster, away.take()),
                _ => {}
            });
        if let Some(from) = away.filter(|_| is_migrating) {
            cluster.assign(from, 1 - from);
        }
        move_back(&mut cluster, away);
        outcome.check([&keys; 2], [&old, &dataset::read(&mut store)], &Dataset::new())
    };
    for has_snapshots in [true, false] {
        let faults = [&[Fault::Disconnect], moves.as_flattened()].concat();
        for_every_request(&faults, has_snapshots, is_full(), &mut run);
    }

    // Returns whether `--mirror` succeeds, if `change` is called from its first `SCAN` on.
    let mut mirror = |change: &mut dyn FnMut(usize)| {
        let (process, mut distance) = (migration.spawn_command(&format!("{line} --mirror")), 0);
        let (is_success, output) = interceptor.run(process, |request| {
            if distance > 0 || request.starts_with("SCAN") {
                change(distance);
                distance += 1;
            }
            without_snapshots(request)
        });
        assert_eq!(dataset::read(&mut store), keys, "{output}");
        is_success
    };
    assert!(mirror(&mut |_| {}));
    // The scan finds no keys while they are away, and the slot map is the same afterwards.
    for home in [0, 1] {
        assert!(!mirror(&mut |distance| match distance {
            0 => {
                cluster.move_keys(home, home);
                cluster.assign(home, 1 - home);
            }
            1 => move_back(&mut cluster, Some(home)),
            _ => {}
        }));
    }
    assert!(!mirror(&mut |distance| if distance == 0 {
        cluster.add_replica();
        cluster.fail_over();
    }));
}

fn without_snapshots(request: &str) -> Verdict {
    if request.starts_with("REPLCONF") { Verdict::Forbid } else { Verdict::Forward }
}

fn move_back(cluster: &mut RedisCluster, home: Option<usize>) {
    if let Some(home) = home {
        cluster.move_keys(home, 1 - home);
        cluster.assign(home, home);
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_export_to_a_server() {
    check_exports(Reference::Redis7, is_full());
}

#[test]
#[ignore = "nightly"]
fn nightly_export_to_newer_servers() {
    check_exports(Reference::Redis8, false);
    check_exports(Reference::Valkey, false);
}

fn check_exports(reference: Reference, is_exhaustive: bool) {
    let Some(migration) = &Migration::small(reference) else { return };
    let (mut store, mut target) = (migration.store(), WireClient::new(&migration.redis.address));
    let interceptor = Interceptor::new();
    let line = format!("export redis://{}", interceptor.listen(&migration.redis.address));
    run_all(&mut store, SOURCE);
    store.call(&["FUNCTION", "LOAD", LIBRARY]);
    // These take two parts each.
    for field in 0..4 {
        let text = field.to_string().repeat(360_000);
        run_all(&mut store, &format!("HSET large {field} {text}"));
        if is_full() {
            run_all(&mut store, &format!("RPUSH list {text}"));
        }
    }
    run_all(&mut store, "HPEXPIREAT large 5000000000000 FIELDS 1 3; PEXPIREAT large 6000000000000");
    let before = dataset::read(&mut store);
    let staging_keys = |target: &mut WireClient| -> Vec<String> {
        target.call(&["KEYS", STAGING_KEYS])[1..].iter().map(|key| key[1..].to_owned()).collect()
    };
    let mut abandoned = 0;
    let faults = [Fault::Disconnect, Fault::Writes, Fault::Eviction, Fault::Full];
    for_every_request(&faults, false, is_exhaustive, |trial| {
        let (old, mut written) = (reset_target(&mut target, trial), Dataset::new());
        run_all(&mut target, "HSET earlier:kontiki-export:0123456789abcdef a 1");
        run_all(&mut target, "EXPIRE earlier:kontiki-export:0123456789abcdef 600");
        let outcome =
            trial.run(migration, &interceptor, &line, |distance| match (distance, trial.fault) {
                (0, Fault::Writes) => written = write_to_both(&mut store, &mut target),
                (0, Fault::Full) => run_all(&mut target, "CONFIG SET maxmemory 1"),
                (0, Fault::Eviction) => {
                    for key in staging_keys(&mut target) {
                        target.call(&["DEL", &key]);
                    }
                }
                _ => {}
            });
        run_all(&mut target, "CONFIG SET maxmemory 0");
        // A successful export collects abandoned copies. Otherwise they expire.
        for key in staging_keys(&mut target) {
            let ttl: i64 = target.call(&["TTL", &key])[0][1..].parse().expect("a number");
            assert!(!outcome.is_success && (1..=600).contains(&ttl), "{trial:?}: {key}, TTL {ttl}");
            abandoned += usize::from(key.starts_with("large"));
            target.call(&["DEL", &key]);
        }
        let after = reset_source(&mut store, &written);
        let source = [&before, after.as_ref().unwrap_or(&before)];
        outcome.check(source, [&old, &dataset::read(&mut target)], &written)
    });
    assert!(abandoned > 0, "no export was interrupted between two parts");
}
