//! ACL users: they behave as in redis-server, are visible on every node, and are durable.

use std::io::ErrorKind;

use crate::support::{Client, Cluster, Redis, WireClient, temp_dir, until};

/// Commands that run in order on one connection.
const COMMANDS: &str = "ACL WHOAMI
ACL LIST
ACL USERS
ACL GETUSER default
ACL GETUSER ann
ACL SETUSER ann
ACL GETUSER ann
AUTH ann secret
ACL SETUSER ann >secret
AUTH ann secret
ACL SETUSER ann on
ACL SETUSER ann +nosuch
ACL SETUSER ann +@nosuch
ACL SETUSER ann ~a x
ACL SETUSER ann (+get ~a
ACL SETUSER a\tb on
ACL DELUSER default
ACL GETUSER ann
ACL DRYRUN ann GET a
ACL DRYRUN nobody GET a
ACL DRYRUN ann NOSUCH a
ACL DRYRUN default GET a
AUTH ann wrong
AUTH nobody secret
AUTH ann secret
ACL WHOAMI
PING
GET a
AUTH default x
ACL WHOAMI
ACL SETUSER ann +@all -@dangerous ~a:* %R~r:* &news:*
ACL DRYRUN ann GET a:1
ACL DRYRUN ann GET b:1
ACL DRYRUN ann SET r:1 x
ACL DRYRUN ann KEYS *
ACL DRYRUN ann PUBLISH other x
SET r:1 x
SET b:1 x
AUTH ann secret
ACL WHOAMI
SET a:1 x
GET a:1
GET r:1
SET r:1 x
GET b:1
MGET a:1 b:1
DEL b:1
KEYS *
CONFIG GET port
PUBLISH news:1 x
PUBLISH other x
SPUBLISH other x
COPY r:1 a:2
COPY a:1 r:2
MULTI
SET a:1 y
SET b:1 y
EXEC
MULTI
SET a:1 y
EXEC
EVAL return{redis.call('GET','a:1')} 0
EVAL return{redis.call('GET',KEYS[1])} 1 b:1
EVAL return{redis.pcall('GET','b:1')} 0
EVAL return{redis.pcall('KEYS','*')} 0
EVAL return{redis.pcall('PUBLISH','other','x')} 0
EVAL return{redis.acl_check_cmd('GET','a:1'),redis.acl_check_cmd('SET','a:1','x')} 0
EVAL return{redis.acl_check_cmd('SET','b:1','x')} 0
SORT a:3 BY w*
SORT a:3 GET #
CLIENT KILL USER nobody
AUTH default x
ACL SETUSER bob on nopass +@all -ping ~* &*
ACL LIST
ACL GETUSER bob
AUTH bob whatever
PING
ECHO x
RESET
ACL WHOAMI
ACL DELUSER ann nobody
ACL USERS
ACL GENPASS 0
ACL CAT nosuch";

#[test]
fn acl_commands_match_redis() {
    let Some(redis) = Redis::start() else { return };
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    let mut theirs = WireClient::new(&redis.address);
    let mut ours = WireClient::new(&cluster.nodes[0].resp);
    for command in COMMANDS.lines() {
        assert_eq!(ours.run(command), theirs.run(command), "{command}");
    }
    // Ignore timestamps and client details, which differ, and denials inside scripts, which Kontiki
    // does not log.
    let listed = |client: &mut WireClient| {
        let all = client.run("ACL LOG 128");
        let entries =
            all[1..].split(|line| line.starts_with('*')).skip(1).map(|entry| entry[..10].to_vec());
        entries.filter(|entry| entry[5] != "$lua").collect::<Vec<_>>()
    };
    assert_eq!(listed(&mut ours), listed(&mut theirs));
    assert_eq!(ours.run("ACL GENPASS 8")[0].len(), 3);
    assert_eq!(ours.run("ACL LOG RESET"), ["+OK"]);
}

#[test]
fn acl_changes_are_replicated_and_durable() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut admin = cluster.client(0);
    let as_ann = |cluster: &Cluster, node: usize| {
        let mut client = cluster.client(node);
        assert_eq!(client.text(&["AUTH", "ann", "secret"]), "OK");
        client
    };
    let hello = |client: &mut Client| client.run(&["HELLO", "3", "AUTH", "ann", "secret"]);
    assert!(hello(&mut cluster.client(1)).expect_err("an unknown user").contains("WRONGPASS"));
    for rule in ["on", ">secret", "+@all", "-@admin", "~a:*", "&*"] {
        assert_eq!(admin.text(&["ACL", "SETUSER", "ann", rule]), "OK");
    }
    assert!(hello(&mut cluster.client(1)).is_ok());
    assert_eq!(admin.text(&["FLUSHALL"]), "OK");
    let mut others = [as_ann(&cluster, 1), as_ann(&cluster, 2)];
    for client in &mut others {
        for key in 0..6 {
            let key = format!("a:{key}");
            assert_eq!(client.text(&["SET", &key, "x"]), "OK");
            let foreign = "return redis.call('GET', 'b:' .. ARGV[1])";
            let error = client.run(&["EVAL", foreign, "1", &key, &key]);
            assert!(error.expect_err("a forbidden key").contains("No permissions"));
        }
        assert!(client.run(&["GET", "b:1"]).expect_err("a forbidden key").contains("NOPERM"));
    }
    assert_eq!(admin.text(&["ACL", "SETUSER", "ann", "-set"]), "OK");
    for client in &mut others {
        until("a rejection", || client.run(&["SET", "a:1", "x"]).err());
        assert_eq!(client.text(&["GET", "a:1"]), "x");
    }
    // A subscriber that loses access to its channel is disconnected.
    assert_eq!(others[0].text(&["SUBSCRIBE", "news"]), "subscribe\nnews\n1");
    assert_eq!(admin.text(&["ACL", "SETUSER", "ann", "resetchannels"]), "OK");
    let error_kind = others[0].try_receive().expect_err("a disconnect").kind();
    assert!(
        matches!(error_kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset),
        "{error_kind}"
    );
    cluster.kill_all();

    let cluster = Cluster::up(&dir, 3);
    let mut client = until("a leader", || {
        let mut client = cluster.client(2);
        client.run(&["AUTH", "ann", "secret"]).is_ok().then_some(client)
    });
    assert!(client.run(&["SET", "a:1", "x"]).expect_err("a rule").contains("NOPERM"));
    assert_eq!(cluster.client(1).text(&["ACL", "DELUSER", "ann"]), "1");
    until("a disconnect", || is_closed(&mut client).then_some(()));
    let error = cluster.client(0).run(&["AUTH", "ann", "secret"]);
    assert!(error.expect_err("an unknown user").contains("WRONGPASS"));
}

fn is_closed(client: &mut Client) -> bool {
    client.try_run(&["GET", "a:1"]).is_err()
}

#[test]
fn exec_rechecks_permissions() {
    let Some(redis) = Redis::start() else { return };
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let replies = |address: &str, change: &str| {
        let (mut admin, mut user) = (WireClient::new(address), WireClient::new(address));
        admin.run("ACL SETUSER ann reset on nopass +@all ~* &*");
        admin.run("MSET a old b old");
        let script = "EVAL return{redis.pcall('GET','b')} 0";
        for command in
            ["AUTH ann x", "MULTI", "SET a new", "GET b", "PUBLISH c x", script, "ECHO x"]
        {
            user.run(command);
        }
        admin.run(&format!("ACL SETUSER ann {change}"));
        [user.run("EXEC"), user.run("PING"), admin.run("GET a")]
    };
    for change in ["resetkeys ~a", "-set -echo", "resetchannels", "-exec", ">other"] {
        assert_eq!(
            replies(&cluster.nodes[0].resp, change),
            replies(&redis.address, change),
            "{change}"
        );
    }
}

#[test]
fn last_store_option_wins_in_selected_database() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    let mut client = cluster.client(0);
    let mut run = |line: &str| client.text(&line.split(' ').collect::<Vec<_>>());
    run("SELECT 1");
    run("GEOADD places 1 1 here");
    assert_eq!(run("GEORADIUS places 1 1 1 km STORE a STORE b"), "1");
    assert_eq!((run("EXISTS a"), run("EXISTS b")), ("0".to_owned(), "1".to_owned()));
    run("SELECT 0");
    assert_eq!(run("DBSIZE"), "0");
}

#[test]
fn rules_may_name_whatever_the_reference_servers_have() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    let mut ours = WireClient::new(&cluster.nodes[0].resp);
    for reference in kontiki_testkit::redis::Reference::ALL {
        let Some(redis) = Redis::start_reference(reference, &[]) else { continue };
        let mut theirs = WireClient::new(&redis.address);
        for (list, sign) in [("COMMAND LIST", "-"), ("ACL CAT", "+@")] {
            let rules = theirs.run(list)[1..].join(" ").replace('$', sign);
            assert_eq!(ours.run(&format!("ACL SETUSER ann reset {rules}")), ["+OK"]);
        }
    }
    assert_eq!(ours.run("ACL SETUSER ann reset alldbs +@all -debug (alldbs +psync)"), ["+OK"]);
    assert!(ours.run("ACL LIST")[1].ends_with("+@all -debug (resetchannels -@all +psync)"));
    for rule in ["-flushal", "db=1", "(resetdbs)"] {
        assert!(ours.run(&format!("ACL SETUSER ann {rule}"))[0].starts_with("-ERR"), "{rule}");
    }
}
