//! The cost of every command and background step on an aged store, at one and at ten times the size.

use kontiki_commands::command::functions::{
    Function, KeepLibraries, LibrariesOf, Library, SystemKey,
};
use kontiki_commands::{Check, Proposal};
use kontiki_kv::{Limit, Policy};
use kontiki_storage::engine::LsmConfig;
use kontiki_types::ClusterVersion;
use kontiki_values::Reply;

use crate::calls::{Shape, calls};
use crate::fixture::{CACHE, SESSIONS, SETTINGS, VALUES, aged_store};
use crate::replica::{Costs, Replica, parse};

const SIZE: usize = 600;

/// The commands that Redis documents as linear in the size of a value.
const LINEAR: &str = "copy dump sort sort_ro hgetall hkeys hvals lpos lrem smembers sunion sinter sdiff \
    sunionstore sinterstore sdiffstore sintercard zunion zinter zdiff zunionstore zinterstore \
    zdiffstore zintercard";

/// An exemption: Redis swaps two pointers, but our keys contain their database.
const LINEAR_IN_DATABASE: &str = "swapdb";

/// An exemption: after a restart, the first scan of a small database pays for the later ones.
const AMORTIZED: &str = "keys scan randomkey";

type Step = fn(&mut Replica);

/// The background steps, each after its preparation.
const STEPS: &[(&str, Step, Step)] = &[
    ("idle tick", |_| (), |it| it.tick(100)),
    ("expiry of a key", |it| _ = it.run(SESSIONS, "SET short v PX 20"), |it| it.tick(40)),
    (
        "expiry of a field",
        |it| _ = it.run(VALUES, "HSETEX {1}large:hash PX 20 FIELDS 1 f v"),
        |it| it.tick(40),
    ),
    ("mass expiry", |it| it.tick(86_000_000), |it| it.tick(1_000_000)),
    ("tick after FLUSHDB", |it| _ = it.run(CACHE, "FLUSHDB"), |it| it.tick(1)),
    ("all ticks after a small FLUSHDB", |it| _ = it.run(SETTINGS, "FLUSHDB"), Replica::reclaim),
    ("SCAN after FLUSHDB", |it| _ = it.run(CACHE, "FLUSHDB"), |it| _ = it.run(CACHE, "SCAN 0")),
    ("FLUSHDB of a cache", |_| (), |it| _ = it.run(CACHE, "FLUSHDB")),
    ("FLUSHDB of sessions", |_| (), |it| _ = it.run(SESSIONS, "FLUSHDB")),
    ("SCAN of a cache", |_| (), |it| _ = it.run(CACHE, "SCAN 0")),
    ("SCRIPT FLUSH", |_| (), |it| _ = it.run(0, "SCRIPT FLUSH")),
    ("tick after SCRIPT FLUSH", |it| _ = it.run(0, "SCRIPT FLUSH"), |it| it.tick(1)),
    (
        "garbage collection",
        |it| _ = it.run(0, "FLUSHALL"),
        |it| _ = it.machine.run_gc_step().unwrap(),
    ),
    ("statistics", |_| (), |it| _ = it.machine.key_counts().unwrap()),
    ("counting after a restart", |_| (), |it| _ = it.machine.count_expiring().unwrap()),
    (
        "consistency check",
        |_| (),
        |it| _ = it.apply(&Proposal::check(it.machine.log_time(), Check { from: 0, before: None })),
    ),
    ("eviction by TTL", exceed_limit, |it| assert!(!it.machine.victims().unwrap().is_empty())),
];

fn exceed_limit(store: &mut Replica) {
    store.machine.set_limit(Limit { bytes: 1, policy: Policy::named("volatile-ttl").unwrap() });
    while store.machine.count_expiring().unwrap() {}
    store.machine.set_quota(store.machine.size().unwrap() - 100);
    // An exemption: the first search steps over the cancelled deadlines.
    store.machine.victims().unwrap();
}

/// Returns whether a cost has grown by more than `factor`. A deeper tree needs a few more pages.
fn grows([small, large]: [Costs; 2], factor: u64) -> bool {
    large.rows > factor * small.rows + 32
        || large.allocated_bytes > factor * small.allocated_bytes + (128 << 10)
        || large.peak_bytes > factor * small.peak_bytes + (128 << 10)
}

#[test]
fn costs_grow_only_as_redis_documents() {
    let mut stores = [SIZE, 10 * SIZE].map(aged_store);
    let mut faults = Vec::new();
    for (name, prepare, step) in STEPS {
        stores = stores.map(Replica::restart);
        stores.iter_mut().for_each(prepare);
        let costs = stores.each_mut().map(|store| store.measure(step));
        if grows(costs, 3) {
            faults.push(format!("{name} grows: {costs:?}"));
        }
    }
    let typical = calls(Shape::Large);
    assert!(typical.len() > 300, "{}", typical.len());
    for shape in [Shape::Small, Shape::Large, Shape::AllOfLarge] {
        for call in
            calls(shape).iter().filter(|call| shape == Shape::Large || !typical.contains(call))
        {
            let (name, line) = call;
            let is_in = |names: &str| names.split(' ').any(|other| other == *name);
            // A reopened store has no effects of earlier calls, and empty caches.
            stores = stores.map(Replica::restart);
            if is_in(AMORTIZED) {
                stores.iter_mut().for_each(|store| _ = store.run(VALUES, "KEYS *"));
            }
            let (command, mut reply) = (parse(VALUES, line), Reply::Nil);
            let costs =
                stores.each_mut().map(|store| store.measure(|it| reply = it.execute(&command)));
            // Only an eviction policy enables the access statistics.
            if matches!(reply, Reply::Error(_)) && !is_in("object|freq object|idletime") {
                faults.push(format!("{line:.60} fails: {reply:?}"));
            }
            let is_linear = is_in(LINEAR_IN_DATABASE)
                || shape == Shape::AllOfLarge
                || shape == Shape::Large && is_in(LINEAR);
            if grows(costs, if is_linear { 20 } else { 3 }) {
                faults.push(format!("{line:.60} grows: {costs:?}"));
            } else if grows(costs, 3) && stores[1].was_inline {
                faults.push(format!("{line:.60} runs inline: {costs:?}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Flushes a database of a fixed size beside a growing one, whichever of them is database 0, and
/// whenever its keys were written.
#[test]
fn flush_reclaims_in_proportion_to_its_keys() {
    const FLUSHED_KEYS: usize = 16;
    let set = |n: usize| format!("SET {{moved}}{n} v");
    for (flushed, kept) in [(1, 0), (0, 1)] {
        for (tenths_before, is_upgraded) in [(0, false), (10, false), (5, true)] {
            let costs = [120, 1200].map(|size| {
                let version =
                    if is_upgraded { ClusterVersion::FIFTH } else { ClusterVersion::NEWEST };
                let mut store = Replica::new(version, LsmConfig::default());
                let before = size * tenths_before / 10;
                store.load(kept, before, set);
                store.load(flushed, FLUSHED_KEYS / 2, set);
                store.apply(&Proposal::upgrade(store.machine.log_time(), ClusterVersion::NEWEST));
                store.load(flushed, FLUSHED_KEYS, set);
                store.load(kept, size - before, |n| set(before + n));
                store.migrate();
                store.settle();
                store.flush();
                let mut store = store.restart();
                store.run(flushed, "FLUSHDB");
                let costs = store.measure(Replica::reclaim);
                assert_eq!(store.run(kept, "DBSIZE"), Reply::Integer(size as i64));
                costs
            });
            let case = (flushed, kept, tenths_before, is_upgraded);
            assert!(!grows(costs, 2), "{case:?}: {costs:?}");
        }
    }
}

/// An operation on a store, which takes a running number.
type Operation<'a> = &'a dyn Fn(&mut Replica, usize);

/// Checks that each operation, repeated with a running number, allocates at most twice as much in the
/// second store as in the first.
fn assert_flat(stores: &mut [Replica; 2], operations: &[(&str, Operation<'_>)]) {
    for (name, operation) in operations {
        let [small, large] = stores
            .each_mut()
            .map(|store| store.measure(|it| (0..50).for_each(|n| operation(it, n))));
        assert!(large.allocated_bytes <= 2 * small.allocated_bytes, "{name}: {small:?}, {large:?}");
    }
}

#[test]
fn costs_do_not_grow_with_the_libraries() {
    let keep = |store: &mut Replica, n: usize| {
        let functions =
            vec![Function { name: format!("f{n}").into(), description: None, flags: 0 }];
        let libraries =
            vec![Library { name: format!("l{n}").into(), code: vec![b'x'; 200].into(), functions }];
        let write =
            KeepLibraries { system_key: SystemKey, libraries, flushes: false, replaces: true };
        assert_eq!(store.write(&write.into()), Reply::Ok);
    };
    let find = |store: &mut Replica, n: usize| {
        let read = LibrariesOf { system_key: SystemKey, functions: vec![format!("F{n}").into()] };
        assert_ne!(store.execute(&read.into()), Reply::Array(vec![Reply::Nil]));
    };
    let mut stores = [100, 1000].map(|count| {
        let mut store = Replica::new(ClusterVersion::NEWEST, LsmConfig::default());
        (0..count).for_each(|n| keep(&mut store, n));
        store
    });
    let delete = |store: &mut Replica, n| _ = store.run(0, &format!("FUNCTION DELETE l{n}"));
    assert_flat(&mut stores, &[("load", &keep), ("call", &find), ("delete", &delete)]);
}

#[test]
fn costs_do_not_grow_with_the_consumers() {
    let mut stores = [2000, 20_000].map(|count| {
        let mut store = Replica::new(ClusterVersion::NEWEST, LsmConfig::default());
        // Under a limit, each write measures its key.
        store
            .machine
            .set_limit(Limit { bytes: 1 << 30, policy: Policy::named("noeviction").unwrap() });
        store.run(0, "XGROUP CREATE s g $ MKSTREAM");
        store.load(0, count, |n| format!("XGROUP CREATECONSUMER s g c{n}"));
        while store.machine.count_expiring().unwrap() {}
        assert!(store.machine.size().is_some());
        store
    });
    for line in [
        "XADD s 1-# field value",
        "XREADGROUP GROUP g c# COUNT 1 STREAMS s >",
        "XREADGROUP GROUP g c# STREAMS s 0",
        "XCLAIM s g c0 0 1-#",
        "XACK s g 1-#",
        "XGROUP CREATECONSUMER s g new#",
        "XGROUP DELCONSUMER s g c#",
        "XINFO GROUPS s",
    ] {
        let run = |store: &mut Replica, n: usize| {
            _ = store.run(0, &line.replace('#', &(n + 1).to_string()))
        };
        assert_flat(&mut stores, &[(line, &run)]);
    }
    let [mut store, _] = stores;
    store.flush();
    let groups = store.run(0, "XINFO GROUPS s");
    assert_eq!(store.restart().run(0, "XINFO GROUPS s"), groups);
}
