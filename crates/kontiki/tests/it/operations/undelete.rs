//! `kontiki restore --match`, and the list of backups.

use std::path::Path;
use std::process::Command;

use crate::support::{Cluster, WireClient, kontiki, run, temp_dir};

#[track_caller]
fn expect(store: &Cluster, dir: &Path, line: &str, is_ok: bool, expected: &str) -> String {
    let mut command = Command::new(kontiki());
    command.args(line.split(' ')).env("KONTIKI_ADDR", &store.nodes[0].grpc).current_dir(dir);
    let (success, output) = run(&mut command).unwrap();
    assert!(success == is_ok && output.contains(expected), "{line}: {output}");
    output
}

#[test]
#[ignore = "slow"]
fn only_missing_or_matching_keys_are_restored() {
    let (_root, dir) = temp_dir();
    let store = Cluster::any(1, &dir, 3);
    let kontiki = |line: &str, is_ok, expected: &str| expect(&store, &dir, line, is_ok, expected);
    let mut client = WireClient::new(&store.nodes[0].resp);
    let fill = "for n = 1, 3000 do redis.call('ZADD', 'o:z', n, n) \
        redis.call('RPUSH', 'o:l', string.rep('x', 1000)) end";
    let filled = client.call(&["EVAL", fill, "0"]);
    assert!(!filled[0].starts_with('-'), "{filled:?}");
    let mut run =
        |lines: &str| lines.split("; ").flat_map(|it| client.run(it)).collect::<Vec<_>>().join(" ");
    run("MSET o:1 old o:2 old other old gone old; SETRANGE o:s 8388607 x; EXPIRE o:l 9000");
    run("SELECT 3; SET o:1 three; SELECT 0; ACL SETUSER revoked on");
    let state = "ZCARD o:z; LLEN o:l; PEXPIRETIME o:l; STRLEN o:s; SELECT 3; GET o:1; SELECT 0";
    let before = run(state);
    kontiki("backup first.backup", true, "");
    run("FLUSHALL; MSET o:2 new other new; ACL DELUSER revoked");
    kontiki("backup second", true, "");
    std::fs::write(dir.join("bad.backup"), "bad").unwrap();
    let list = kontiki("backups .", true, "bad.backup is corrupt");
    assert!(list.find(" 3  ./second").expect(&list) < list.find(" 9  ./first").expect(&list));

    kontiki("restore first.backup", false, "--match");
    kontiki("restore first.backup --match o", false, "no key of the backup matches");
    kontiki("restore first.backup --match o:* --dry-run", true, "5 keys would be restored, 1 kept");
    assert_eq!(run("DBSIZE"), ":2");
    kontiki("restore first.backup --match o:*", true, "5 keys restored, 1 kept");
    assert_eq!(run(state), before);
    assert_eq!(run("MGET o:1 o:2 other; EXISTS gone"), "*3 $old $new $new :0");
    kontiki("restore first.backup --match o:2 --match g* --replace", true, "2 keys restored");
    assert_eq!(run("MGET o:2 other gone"), "*3 $old $new $old");
    kontiki("restore first.backup --match * --replace", true, "8 keys restored");
    assert_eq!((run(state), run("ACL USERS")), (before, "*1 $default".to_owned()));
}

#[test]
#[ignore = "slow"]
fn concurrent_writes_are_never_overwritten() {
    const KEYS: usize = 20_000;
    let (_root, dir) = temp_dir();
    let store = Cluster::any(1, &dir, 2);
    let mut client = WireClient::new(&store.nodes[0].resp);
    client.run(&(0..KEYS).fold("MSET".to_owned(), |line, n| line + &format!(" {n} old")));
    expect(&store, &dir, "backup b", true, "");
    client.run("FLUSHALL");
    let written = std::thread::scope(|scope| {
        let restore = scope.spawn(|| expect(&store, &dir, "restore b --match *", true, "restored"));
        let keys = (0..300).take_while(|_| !restore.is_finished());
        keys.inspect(|n| assert_eq!(client.run(&format!("SET {n} new")), ["+OK"])).count()
    });
    (0..written).for_each(|n| assert_eq!(client.run(&format!("GET {n}")), ["$new"]));
    assert_eq!(client.run("DBSIZE"), [format!(":{KEYS}")]);
}
