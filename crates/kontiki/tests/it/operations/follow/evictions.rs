//! A switch to a store whose `maxmemory` is too small for the source's keys.

use kontiki_testkit::redis::Reference;

use super::fixture::{Migration, assert_read_only, expect_exit, run_all};
use crate::support::until;

const FILL: &str = "SETRANGE a 400000 x; SETRANGE b 400000 x; SETRANGE c 400000 x";
const LIMIT: &str = "CONFIG SET maxmemory 1000000 maxmemory-policy allkeys-random";

#[test]
fn cutover_is_refused_if_the_store_would_evict() {
    let Some(mut migration) = Migration::small(Reference::Redis7) else { return };
    migration.write(FILL);
    let (mut importer, mut store) = (migration.follow(), migration.store());
    run_all(&mut store, LIMIT);
    migration.fails("--cutover URL", "--allow-partial accepts evictions");
    assert_eq!(store.run("DBSIZE"), [":3"]);
    migration.write("DEL nothing");

    run_all(&mut store, "CONFIG SET maxmemory 2000000");
    until("room for writes", || (!store.run("SET probe 1")[0].starts_with("-OOM")).then_some(()));
    assert_read_only(&mut store);
    migration.succeeds("--cutover URL", "cut over");
    expect_exit(&mut importer, 0, "the import has ended");
    assert_eq!(store.run("DBSIZE"), [":3"]);
}

#[test]
fn cutover_accepts_evictions_on_request() {
    let Some(mut migration) = Migration::small(Reference::Redis7) else { return };
    migration.write(FILL);
    let _importer = migration.follow();
    run_all(&mut migration.store(), LIMIT);
    migration.succeeds("--cutover --allow-partial URL", "cut over");
}

#[test]
fn importer_stops_instead_of_evicting() {
    let Some(mut migration) = Migration::small(Reference::Redis7) else { return };
    let mut store = migration.store();
    run_all(&mut store, LIMIT);
    let mut importer = migration.follow();
    migration.write(FILL);
    until("a full store", || {
        migration.write("INCR writes");
        (!importer.is_running()).then_some(())
    });
    expect_exit(&mut importer, 1, "maxmemory");
    assert_eq!(store.run("EXISTS a b c"), [":3"]);
}
