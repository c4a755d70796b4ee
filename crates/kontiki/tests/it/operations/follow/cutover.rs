//! The cutover: its failures, its resumption, and the fate of the source's clients.

use kontiki_testkit::redis::Reference;

use super::fixture::{Migration, assert_read_only, expect_exit};
use crate::support::{Client, until};

#[test]
#[ignore = "slow"]
fn killed_cutover_resumes_and_paused_clients_get_errors() {
    for reference in Reference::ALL {
        let Some(mut migration) = Migration::small(reference) else { continue };
        let mut importer = migration.follow();
        let mut blocked_clients = 0;
        let mut block = |migration: &mut Migration, command: &str| {
            let mut client = Client::new(&migration.redis.address);
            client.send(format!("{command}\r\n").as_bytes()).expect("sent");
            blocked_clients += 1;
            until("the client to block", || {
                let info = migration.source.fields("INFO clients");
                (info["blocked_clients"] == blocked_clients.to_string()).then_some(())
            });
            client
        };
        let consumer = block(&mut migration, "BLPOP jobs 0");
        // A cutover that was killed after its first step leaves this state.
        migration.write("INCR n; CLIENT PAUSE 600000 WRITE");
        let writer = block(&mut migration, "INCR n");
        migration.succeeds("--cutover URL --pause 120", "cut over");
        for (mut client, code) in [(consumer, "UNBLOCKED"), (writer, "READONLY")] {
            let reply = client.try_pipeline(b"", 1).expect("a reply").remove(0);
            assert!(reply.as_ref().is_err_and(|error| error.starts_with(code)), "{reply:?}");
        }
        assert_read_only(&mut migration.source);
        assert_eq!(migration.store().run("INCR n"), [":2"]);
        expect_exit(&mut importer, 0, "ended");
        migration.succeeds("--cutover URL", "nothing to do");
        migration.fails("--follow URL", "has already been cut over");
    }
}

#[test]
#[ignore = "slow"]
fn failed_cutover_leaves_the_writes_with_the_source() {
    let Some(mut migration) = Migration::small(Reference::Redis7) else { return };
    let mut importer = migration.follow();
    let fails = |migration: &mut Migration, flags: &str, expected| {
        migration.fails(&format!("--cutover URL {flags}"), expected);
        assert_read_only(&mut migration.store());
        migration.write("INCR n");
    };
    fails(&mut migration, "--pause 0", "the pause has lapsed");
    migration.write("ACL SETUSER default -replicaof");
    fails(&mut migration, "--pause 120", "permit REPLICAOF");
    migration.write("ACL SETUSER default +replicaof; CONFIG SET replica-read-only no");
    fails(&mut migration, "--pause 120", "replica-read-only");
    migration.write("CONFIG SET replica-read-only yes");
    migration.write("EVAL redis.set_repl(redis.REPL_NONE)redis.call('SET','local',1) 0");
    fails(&mut migration, "--pause 120 --compare", "\"local\" of database 0: only in the source");

    // The cutover was killed after the demotion, and the importer before the last write.
    importer.kill();
    migration.write("INCR n; REPLICAOF 127.0.0.1 0");
    fails(&mut migration, "--pause 0.1", "did not reach its final offset");

    importer = migration.follow();
    migration.catch_up(&mut importer);
    migration.write("REPLICAOF 127.0.0.1 0");
    migration.succeeds("--cutover URL --pause 120", "cut over");
    assert_eq!(migration.store().run("INCR n"), [":7"]);
}
