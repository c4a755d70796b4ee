//! The memory of work on data that is many times larger than the caches.

use kontiki_commands::KeyRow;
use kontiki_kv::KeyView;
use kontiki_storage::engine::LsmConfig;
use kontiki_types::ClusterVersion;
use kontiki_values::{Reply, Store};

use crate::replica::{Replica, parse};

const SMALL_CACHES: LsmConfig =
    LsmConfig { overlay_bytes: 1 << 20, cache_bytes: 512 << 10, block_cache_bytes: 1 << 20 };
const ELEMENTS: usize = 500;

/// Returns an element of a collection of 10 MB.
fn element(n: usize) -> String {
    format!("{n:05}{}", ".".repeat(20_000))
}

#[track_caller]
fn assert_fits(store: &mut Replica, mebibytes: u64, work: impl FnOnce(&mut Replica)) {
    let costs = store.measure(work);
    assert!(costs.peak_bytes < mebibytes << 20, "{costs:?}");
}

fn len(reply: Reply) -> usize {
    let Reply::Array(items) = reply else { panic!("{reply:?}") };
    items.len()
}

/// Reads the only key in parts, as a backup does.
fn for_each_part(store: &mut Replica, visit: fn(&mut Replica, &KeyRow)) {
    store.machine.commit().unwrap();
    let view =
        KeyView::open(store.machine.store().view().unwrap(), store.machine.applied()).unwrap();
    let mut cursor = None;
    loop {
        let page = view.page(b"", 0, u64::MAX, cursor.as_deref(), 1 << 20).unwrap();
        page.rows.iter().for_each(|part| visit(store, part));
        let Some(last) = page.last else { return };
        cursor = Some(last);
    }
}

#[test]
fn collections_are_written_read_copied_and_trimmed_within_the_caches() {
    let kinds = [
        ("RPUSH key", "LRANGE key", "LTRIM key 200 -1", "LLEN key"),
        ("XADD key # field", "XRANGE key", "XTRIM key MAXLEN 300", "XLEN key"),
        ("ZADD key #", "ZRANGE key", "ZREMRANGEBYRANK key 0 -11", "ZCARD key"),
    ];
    for ((add, range, trim, count), left) in kinds.into_iter().zip([300, 300, 10]) {
        let mut store = Replica::new(ClusterVersion::NEWEST, SMALL_CACHES);
        assert_fits(&mut store, 5, |store| {
            for n in 1..=ELEMENTS {
                store.run(0, &format!("{} {}", add.replace('#', &n.to_string()), element(n)));
            }
            for n in (1..ELEMENTS - 10).step_by(10) {
                assert_eq!(len(store.run(0, &format!("{range} {n} {}", n + 9))), 10);
            }
        });
        assert_fits(&mut store, 8, |store| for_each_part(store, |_, _| ()));
        // Parts this large are freed on another thread, which the counter would miss.
        for_each_part(&mut store, |store, part| {
            let (kind, part) = part.packed();
            assert_eq!(
                store.write(&KeyRow::unpacked(&"copy".into(), kind, &part, 0).unwrap()),
                Reply::Ok
            );
        });
        let all = format!("{range} 0 {ELEMENTS}");
        assert!(store.run(0, &all) == store.run(0, &all.replace("key", "copy")), "{all}");
        assert_fits(&mut store, 5, |store| {
            store.run(0, trim);
            store.settle();
        });
        assert_eq!(store.run(0, count), Reply::Integer(left));
        assert_eq!(store.machine.dead_rows().unwrap(), 0);
    }
}

#[test]
fn huge_collections_refuse_whole_value_commands_before_loading() {
    let mut store =
        Replica::new(ClusterVersion::FOURTH, LsmConfig { overlay_bytes: 1 << 30, ..SMALL_CACHES });
    let value = bytes::Bytes::from(vec![b'v'; 1 << 20]);
    let add = |n: usize| {
        kontiki_commands::command::parse(
            &["HSET".into(), "{a}".into(), n.to_string().into(), value.clone()],
            0,
        )
        .unwrap()
    };
    assert_eq!((0..130).position(|n| store.execute(&add(n)) != Reply::Integer(1)), Some(127));
    store.apply(&kontiki_commands::Proposal::upgrade(
        store.machine.log_time(),
        ClusterVersion::FIFTH,
    ));
    assert!((127..130).all(|n| store.execute(&add(n)) == Reply::Integer(1)));
    store.machine.commit().unwrap();
    assert_fits(&mut store, 1, |store| {
        for line in [
            "HGETALL {a}",
            "HKEYS {a}",
            "DUMP {a}",
            "COPY {a} {a}2",
            "RENAME {a} b",
            "HSCAN {a} 0 COUNT 200",
        ] {
            let reply = store.execute(&parse(0, line));
            assert!(
                matches!(&reply, Reply::Error(it) if it.starts_with(b"ERR the command would load")),
                "{line}"
            );
        }
        store.run(0, "RENAME {a} {a}2");
        store.run(0, "MOVE {a}2 1");
    });
    assert_eq!(store.run(1, "HGET {a}2 129"), Reply::Bulk(value));
}

#[test]
fn an_old_flush_is_committed_in_parts_and_resumes_after_a_crash() {
    let [mut whole, mut parts] = [(); 2].map(|()| {
        let mut store = Replica::new(ClusterVersion::FOURTH, SMALL_CACHES);
        store.run(0, "SET kept 1");
        store.load(1, 400, |n| format!("SET {:.5000} v EX 100", element(n)));
        store.flush();
        store
    });
    parts.run(1, "FLUSHDB");
    let mut parts = parts.restart();
    assert_eq!(parts.machine.applied(), whole.machine.applied());
    assert!(matches!(parts.run(1, "DBSIZE"), Reply::Integer(1..200)));
    parts.run(1, "FLUSHDB");
    // A transaction runs in one piece. The next write drops the differing completion records.
    whole.load(1, 1, |_| "FLUSHDB".into());
    for store in [&mut whole, &mut parts] {
        store.run(0, "INCR kept");
    }
    assert_eq!(parts.machine.differences(&whole.machine).unwrap(), [""; 0]);
}

#[test]
fn the_deadlines_of_migrated_keys_are_collected_with_them() {
    let mut store = Replica::new(ClusterVersion::NEWEST, LsmConfig::default());
    store.load(0, 300, |n| format!("SET {{moved}}{n} v EX 100"));
    store.migrate();
    store.settle();
    store.flush();
    let index = store.machine.store().range(&[0x20], &[0x21], usize::MAX).unwrap();
    assert_eq!(index.len(), 300);
}
