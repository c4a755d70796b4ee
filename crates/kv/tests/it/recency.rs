//! Recency: the idle time of keys, and eviction from the script cache.

use kontiki_commands::command::Parsed;
use kontiki_commands::command::scripts::{ExecScripts, KeepScript};
use kontiki_commands::{Proposal, sha1_hex};
use kontiki_kv::{Limit, Policy};
use kontiki_types::{ClusterVersion, LogTime, Slot};
use kontiki_values::Reply;

use crate::speculation::{entry, write};
use crate::support::group::{Group, Write, done, parsed};

fn idle_for_five_seconds() -> Group {
    let mut group = Group::upgraded();
    group.machine.set_limit(Limit { bytes: 0, policy: Policy::named("allkeys-lru").unwrap() });
    group.run("SET k v");
    group.tick(5_000);
    group
}

#[test]
fn commands_refresh_idle_time_as_in_redis() {
    let no_touch = "EXISTS k; TYPE k; TTL k; PEXPIRETIME k; OBJECT ENCODING k; OBJECT REFCOUNT k; \
                    OBJECT IDLETIME k; MEMORY USAGE k; SCAN 0 TYPE string; KEYS *; RANDOMKEY";
    let touch = "GET k; TOUCH k; STRLEN k; GETBIT k 0; DUMP k; LLEN k; SET k w NX; PERSIST k; \
                 SETBIT k 0 0; APPEND k w";
    for (requests, idle) in [(no_touch, 5), (touch, 0)] {
        for request in requests.split("; ") {
            let [mut plain, mut scripted] = [(); 2].map(|()| idle_for_five_seconds());
            match parsed(request) {
                Parsed::Read(read) => plain.execute_read(&read),
                Parsed::Write(write) => plain.execute(&write),
            };
            scripted.write(entry(&scripted, 5_000, &[write(1, &[request])]));
            let times = [plain, scripted].map(|group| group.query("OBJECT IDLETIME k"));
            assert_eq!(times, [idle; 2].map(Reply::Integer), "{request}");
        }
    }
}

#[test]
fn no_touch_commands_leave_idle_time() {
    let ignored = "GET k; SET k w; SET k w NX; APPEND k w; EXPIRE k 100; LCS k k; MGET k k";
    for (requests, idle) in [(ignored, 5), ("TOUCH k; SET new v", 0)] {
        for request in requests.split("; ") {
            let command = parsed(request).with_no_touch(true);
            let key = request.split(' ').nth(1).unwrap();
            let [mut plain, mut speculated] = [(); 2].map(|()| idle_for_five_seconds());
            match &command {
                Parsed::Read(read) => plain.execute_read(read),
                Parsed::Write(write) => plain.execute(write),
            };
            let exec = ExecScripts { watched: Vec::new(), commands: vec![command] }.into();
            let exec = Write::from_command(1, 1, Slot::default(), &exec);
            speculated.write(entry(&speculated, 5_000, &[exec]));
            for mut group in [plain, speculated] {
                let query = format!("OBJECT IDLETIME {key}");
                assert_eq!(group.query(&query), Reply::Integer(idle), "{request}");
                group.run(&format!("SET {key} x"));
                assert_eq!(group.query(&query), Reply::Integer(0), "after {request}");
            }
        }
    }
}

#[test]
fn script_sees_idle_time() {
    let mut group = idle_for_five_seconds();
    let script = write(1, &["OBJECT IDLETIME k", "TOUCH k", "OBJECT IDLETIME k"]);
    let verdict = group.write(entry(&group, 5_000, &[script]));
    assert_eq!(verdict, done(Reply::Array([5, 1, 0].map(Reply::Integer).into())));
}

#[test]
fn script_in_use_stays_cached() {
    let eval = |group: &mut Group, text: &str| {
        let write = Write::new(group.machine.applied().index.0, 1, &format!("EVAL {text} 0"));
        group.write(entry(group, 0, &[write]));
    };
    let is_cached = |group: &Group, text: &str| {
        let reply = group.query(&format!("SCRIPT EXISTS {}", sha1_hex(text.as_bytes())));
        reply == Reply::Array(vec![Reply::Integer(1)])
    };
    // The first scripts enter the ring of an earlier cluster version.
    let mut group = Group::new();
    for text in ["hot", "cold", "loaded"] {
        eval(&mut group, text);
    }
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
    group.execute(&KeepScript { text: "loaded".into(), is_loaded: true }.into());
    for number in 0..1_100 {
        eval(&mut group, &number.to_string());
        if number % 50 == 0 {
            assert!(is_cached(&group, "hot"));
            eval(&mut group, "hot");
        }
    }
    assert!(is_cached(&group, "loaded") && !is_cached(&group, "cold"));
    assert_eq!((0..1_100).filter(|it| is_cached(&group, &it.to_string())).count(), 499);
}
