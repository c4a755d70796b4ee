//! `kontiki import --compare`.

use kontiki_testkit::redis::Reference;

use super::fixture::{LIBRARY, Migration, expect_exit, run_all};
use super::program::Program;
use crate::support::until;

const GROUP: &str = "XADD K 1 f v; XGROUP CREATE K g 0; XREADGROUP GROUP g a STREAMS K >";

/// The commands that create a key `K`, a change to the store's copy, and the expected report.
const CASES: [(&str, &str, &str); 16] = [
    ("SET K 1", "DEL K", "only in the source"),
    ("DEL K", "SET K 1", "only in the store"),
    ("SET K 1", "INCR K", "values differ"),
    ("SET K 1 PXAT 5000000000000", "PEXPIREAT K 5000000000001", "deadlines differ"),
    ("PFADD K a", "PFADD K b", "values differ"),
    ("RPUSH K a b", "LMOVE K K LEFT RIGHT", "values differ"),
    ("SADD K a b", "SREM K b; SADD K c", "values differ"),
    ("ZADD K 1 a", "ZINCRBY K 1e-15 a", "values differ"),
    ("HSET K a 1 b 2", "HSET K a 2 b 1", "values differ"),
    ("HSETEX K EX 99999 FIELDS 2 a 1 b 2", "HPERSIST K FIELDS 1 b", "deadlines differ"),
    ("XADD K 1 f v", "DEL K; XADD K 1 v f", "values differ"),
    (GROUP, "XSETID K 2", "values differ"),
    (GROUP, "XACK K g 1", "values differ"),
    (GROUP, "XCLAIM K g b 0 1", "values differ"),
    (GROUP, "XGROUP SETID K g 0", "values differ"),
    (GROUP, "XGROUP CREATE K h 0", "values differ"),
];

#[test]
#[ignore = "slow"]
fn reports_every_kind_of_difference() {
    let Some(mut migration) = Migration::small(Reference::Redis8) else { return };
    let mut store = migration.store();
    let with_key = |lines: &str, case: usize| lines.replace(" K", &format!(" k{case}"));
    for (case, (create, ..)) in CASES.iter().enumerate() {
        migration.write(&with_key(create, case));
    }
    migration.source.call(&["FUNCTION", "LOAD", LIBRARY]);
    migration.succeeds("URL", "15 keys imported");
    migration.succeeds("--compare URL", "16 equal, 0 different, 0 changed");

    run_all(&mut store, "FUNCTION DELETE lib");
    for (case, (_, change, _)) in CASES.iter().enumerate() {
        run_all(&mut store, &with_key(change, case));
    }
    let output = migration.fails("--compare URL", "0 equal, 17 different");
    for (case, (.., report)) in CASES.iter().enumerate() {
        assert!(output.contains(&format!("\"k{case}\" of database 0: {report}")), "{output}");
    }
}

#[test]
#[ignore = "slow"]
fn concurrent_writes_are_no_differences() {
    let Some(mut migration) = Migration::small(Reference::Redis7) else { return };
    migration.write("CONFIG SET hz 500 repl-backlog-size 64mb");
    let _importer = migration.follow();
    let mut program = Program::new(1, &migration.redis.address);
    program.run(500);
    let mut comparison = migration.spawn("--compare URL");
    while comparison.is_running() {
        program.run(10);
    }
    expect_exit(&mut comparison, 0, " 0 different");
}

#[test]
#[ignore = "slow"]
fn expired_field_on_a_demoted_source_hides_no_difference() {
    let Some(mut migration) = Migration::small(Reference::Redis8) else { return };
    migration.write(
        "MULTI; HSET h b 1; HSETEX h PX 1 FIELDS 1 a 1; HSETEX gone PX 1 FIELDS 1 a 1; \
         REPLICAOF 127.0.0.1 0; EXEC",
    );
    run_all(&mut migration.store(), "HSET h b 1");
    until("the end of the tolerated clock skew", || {
        migration
            .succeeds("--compare URL", "0 different")
            .contains("1 equal, 0 different, 0 changed")
            .then_some(())
    });
    run_all(&mut migration.store(), "HSET h b 2");
    migration.fails("--compare URL", "values differ");
}
