//! The aged store.

use kontiki_commands::command::scripts::KeepScript;
use kontiki_storage::engine::LsmConfig;
use kontiki_types::ClusterVersion;

use crate::replica::Replica;

pub const SESSIONS: u8 = 0;
pub const CACHE: u8 = 1;
/// The database with a fixed number of keys: a `small` and a `large` value of each type.
pub const VALUES: u8 = 2;
/// A database with a fixed number of strings, in the slots of the sessions.
pub const SETTINGS: u8 = 4;

/// Returns the `n`th element, member or field of a collection.
pub fn element(n: usize) -> String {
    format!("e{n:06}{}", ".".repeat(93))
}

/// Builds a store with `size` of everything. Its tombstones are in tables, and not compacted.
pub fn aged_store(size: usize) -> Replica {
    let mut store = Replica::new(ClusterVersion::NEWEST, LsmConfig::default());
    // A large store has keys in every slot. Few hash tags give a small one the same density.
    let key = |name: &str, n: usize| format!("{{{}}}{name}:{n}", n % 8);
    store.load(SETTINGS, 16, |n| format!("SET {} v", key("setting", n)));
    store.load(SESSIONS, size, |n| format!("SET {} v PX {}", key("session", n), 3_600_000 + n));
    store.load(SESSIONS, size, |n| format!("SET {} v PX {}", key("lock", n), 30_000 + n));
    store
        .load(SESSIONS, size / 4, |n| format!("SET {{moved}}{n} v PX {}", 1 + n % 20 * 90_000_000));
    store.load(CACHE, size, |n| format!("SET {} v", key("page", n)));
    store.load(CACHE, size, |n| format!("SET {{deleted}}{n} v"));
    for n in 0..size / 4 {
        store.write(&KeepScript { text: format!("return {n}").into(), is_loaded: true }.into());
    }
    for (scale, len) in [("small", 20), ("large", size)] {
        add_values(&mut store, scale, len);
    }
    store.flush();

    store.load(SESSIONS, size, |n| format!("EXPIRE {} 86400", key("session", n)));
    store.load(SESSIONS, size, |n| format!("DEL {}", key("lock", n)));
    store.load(CACHE, size, |n| format!("DEL {{deleted}}{n}"));
    for (scale, len) in [("small", 20), ("large", size)] {
        store.load(VALUES, 10, |_| format!("RPOP {{1}}{scale}:list {}", len / 10));
        store.run(VALUES, &format!("XTRIM {{1}}{scale}:stream MAXLEN {len}"));
        store.run(VALUES, &format!("XGROUP CREATE {{1}}{scale}:stream group 0"));
        store.run(
            VALUES,
            &format!("XREADGROUP GROUP group consumer COUNT 10 STREAMS {{1}}{scale}:stream >"),
        );
    }
    store.migrate();
    store.tick(10);
    store.settle();
    store.flush();
    store
}

fn add_values(store: &mut Replica, scale: &str, len: usize) {
    let mut add = |command: &str, kind: &str, len: usize, arguments: fn(usize) -> String| {
        let arguments: Vec<String> = (0..len).map(arguments).collect();
        store.run(VALUES, &format!("{command} {{1}}{scale}:{kind} {}", arguments.join(" ")));
    };
    add("SET", "string", 1, |_| "10".into());
    add("PFADD", "hyperloglog", 20, element);
    add("RPUSH", "list", 2 * len, element);
    add("SADD", "set", len, element);
    add("HSET", "hash", len, |n| format!("{} 1", element(n)));
    add("ZADD", "sorted-set", len, |n| format!("{n} {}", element(n)));
    add("GEOADD", "geo", len, |n| format!("{} {} {}", n % 100, n / 100, element(n)));
    // The entries whose ids begin with 0 will be trimmed.
    store.load(VALUES, len / 4, |n| format!("XADD {{1}}{scale}:stream 0-{} field value", n + 1));
    store.load(VALUES, len, |n| format!("XADD {{1}}{scale}:stream {} field {}", n + 1, element(n)));
}
