//! Stored ACL users and function libraries: no content of these system keys may stop a replica.

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_commands::command::functions::{
    Function, KeepLibraries, LibrariesOf, Library, SystemKey,
};
use kontiki_commands::command::users::{self, UNREADABLE, Users};
use kontiki_commands::command::{self, Parsed};
use kontiki_kv::Verdict;
use kontiki_types::{ClusterVersion, LogTime, SYSTEM_DATABASE, key_in};
use kontiki_values::Reply;

use crate::support::group::{Group, Write, args};

const NOW: u64 = 1_700_000_000_000;

fn group_at(cluster_version: ClusterVersion) -> Group {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(NOW), cluster_version)]);
    group
}

fn execute(group: &mut Group, command: Parsed) -> Reply {
    let write = match command {
        Parsed::Read(read) => return group.execute_read(&read),
        Parsed::Write(write) => write,
    };
    let connection = group.machine.applied().index.0;
    match group
        .write(Write::from_command(connection, 1, write.home_slot(), &write).at(NOW).proposal())
    {
        Verdict::Done(reply) => reply,
        other => panic!("{write:?}: {other:?}"),
    }
}

fn acl(group: &mut Group, request: &str) -> Result<Users, Reply> {
    let answer = execute(group, users::parse_request(&args(request)).unwrap());
    users::split_reply(answer).map(|(_, users)| users)
}

/// Executes a request whose first argument is a system key, as the log of an earlier release can
/// contain it.
fn on_system_key(group: &mut Group, request: &str) -> Reply {
    let mut args = args(request);
    args[1] = key_in(SYSTEM_DATABASE, &args[1]).into();
    execute(group, command::parse(&args, 0).unwrap())
}

fn rules(users: &Users, name: &str) -> String {
    String::from_utf8(users.get(name.as_bytes()).unwrap().words().join(&b' ')).unwrap()
}

#[test]
fn merged_key_patterns_stay_readable() {
    for cluster_version in [ClusterVersion::SECOND, ClusterVersion::THIRD] {
        let mut group = group_at(cluster_version);
        acl(&mut group, "ACL SETUSER u on %R~* ~app:* +@all").unwrap();
        acl(&mut group, "ACL SETUSER u %W~*").unwrap();
        let users = acl(&mut group, "ACL SETUSER v on").unwrap();
        assert_eq!(rules(&users, "u"), "on ~* resetchannels +@all");
    }
}

/// The expected values were read from a node of release 3559ac7.
#[test]
fn version_2_encoding_is_stable() {
    let mut group = group_at(ClusterVersion::SECOND);
    for (request, expected) in [
        ("ACL SETUSER a ~x %RW~* +select|0 -@connection +get -@string -get", &b"\x01\x01\x01a\x08\x03off\x02~x\x02~*\x0dresetchannels\x05-@all\x09+select|0\x0c-@connection\x08-@string"[..]),
        ("ACL SETUSER b %R~* ~x %W~*", &b"\x02\x02\x01a\x06\x03off\x02~*\x0dresetchannels\x05-@all\x09+select|0\x0c-@connection\x01b\x05\x03off\x02~*\x02~x\x0dresetchannels\x05-@all"[..]),
    ] {
        acl(&mut group, request).unwrap();
        assert_eq!(
            on_system_key(&mut group, "GET users"),
            Reply::Bulk(Bytes::from_static(expected))
        );
    }
}

#[test]
fn corrupt_users_fail_until_rewritten() {
    for cluster_version in [ClusterVersion::SECOND, ClusterVersion::THIRD] {
        for corruption in
            [&["SET users x"][..], &["SETRANGE users 7 x"], &["DEL users", "LPUSH users x"]]
        {
            let mut group = group_at(cluster_version);
            let before = acl(&mut group, "ACL SETUSER ann on nopass").unwrap();
            for request in corruption {
                on_system_key(&mut group, request);
            }
            assert_eq!(acl(&mut group, "AUTH ann x"), Err(Reply::Error(UNREADABLE.into())));
            acl(&mut group, "ACL SETUSER bob on").unwrap();
            let after = acl(&mut group, "ACL LIST").unwrap();
            assert!(after.get(b"ann").is_none() && after.get(b"bob").is_some(), "{corruption:?}");
            assert!(after.version >= before.version, "{corruption:?}");
        }
    }
}

#[test]
fn corrupt_libraries_fail_until_rewritten() {
    for corruption in ["SET functions x", "HSET functions l x"] {
        let mut group = group_at(ClusterVersion::SECOND);
        on_system_key(&mut group, corruption);
        for request in ["FUNCTION LIST", "FUNCTION DUMP", "FCALL f x"] {
            assert!(matches!(group.query(request), Reply::Error(_)), "{corruption}: {request}");
        }
        let mut run = |request| execute(&mut group, crate::support::group::parsed(request));
        assert_eq!(run("FUNCTION DELETE l"), Reply::Error("ERR Library not found".into()));
        assert_eq!(run("FUNCTION FLUSH"), Reply::Ok);
        assert_eq!(run("FUNCTION LIST"), Reply::Array(Vec::new()));
    }
}

fn keep_library(
    group: &mut Group,
    name: &'static str,
    function: &'static str,
    replaces: bool,
) -> Reply {
    let functions = vec![Function { name: function.into(), description: None, flags: 0 }];
    let libraries = vec![Library { name: name.into(), code: "code".into(), functions }];
    execute(
        group,
        KeepLibraries { system_key: SystemKey, libraries, flushes: false, replaces }.into(),
    )
}

fn has_function(group: &mut Group, name: &'static str) -> bool {
    let read = LibrariesOf { system_key: SystemKey, functions: vec![name.into()] };
    execute(group, read.into()) != Reply::Array(vec![Reply::Nil])
}

#[test]
fn libraries_of_version_6_get_an_index_with_their_next_change() {
    let mut group = group_at(ClusterVersion::SIXTH);
    let run = |group: &mut Group, line| execute(group, crate::support::group::parsed(line));
    let taken = Reply::Error("ERR Function F already exists".into());
    assert_eq!(keep_library(&mut group, "a", "f", false), Reply::Ok);
    assert_eq!(keep_library(&mut group, "b", "F", false), taken);
    let listed = run(&mut group, "FUNCTION LIST");

    group.apply(&[Proposal::upgrade(LogTime(NOW), ClusterVersion::SEVENTH)]);
    assert!(has_function(&mut group, "F"));
    assert_eq!(keep_library(&mut group, "b", "g", false), Reply::Ok);
    assert_eq!(keep_library(&mut group, "b", "F", true), taken);
    assert_eq!(keep_library(&mut group, "b", "h", true), Reply::Ok);
    let found = ["F", "g", "H", "", "a"].map(|name| has_function(&mut group, name));
    assert_eq!(found, [true, false, true, false, false]);

    assert_eq!(
        run(&mut group, "FUNCTION DELETE \0f"),
        Reply::Error("ERR Library not found".into())
    );
    assert_eq!(run(&mut group, "FUNCTION DELETE b"), Reply::Ok);
    assert_eq!(run(&mut group, "FUNCTION LIST"), listed);
    assert_eq!(run(&mut group, "FUNCTION DELETE a"), Reply::Ok);
    assert!(!has_function(&mut group, "f"));
    assert_eq!(run(&mut group, "FUNCTION LIST"), Reply::Array(Vec::new()));
}
