//! Partial reads and writes of large strings.

use kontiki_commands::command::{Parsed, Write};
use kontiki_kv::{Import, Limit, Machine, Policy, Verdict};
use kontiki_values::{MemStore, Reply};

use crate::speculation::{entry, write};
use crate::support::group::{Group, parsed};

/// Returns `rounds` copies of the requests, with `#` replaced by a different offset each time.
fn repeat(requests: &str, rounds: usize) -> Vec<String> {
    let round =
        |nth: usize| requests.split("; ").map(move |it| it.replace('#', &(nth * 4099).to_string()));
    (0..rounds).flat_map(round).collect()
}

fn exec(group: &mut Group, requests: &[String]) -> Reply {
    let commands = requests.iter().map(|request| parsed(request)).collect();
    group.execute(&Write::Exec { watched: Vec::new(), commands })
}

fn eval(group: &mut Group, requests: &[String]) -> Reply {
    let requests: Vec<&str> = requests.iter().map(String::as_str).collect();
    let entry = entry(group, 0, &[write(1, &requests)]);
    let Verdict::Done(reply) = group.write(entry) else { panic!("the script has no reply") };
    reply
}

fn with_bitmaps(mut group: Group) -> Group {
    group.run("SETRANGE a 3999999 x");
    group.run("COPY a b");
    group
}

#[test]
fn partial_updates_are_not_charged_the_whole_string() {
    for requests in [
        "SETBIT a # 1",
        "SETRANGE a # abc",
        "APPEND a #",
        "BITFIELD a INCRBY u13 # 5",
        "SETBIT a # 1; EXPIRE a 1#; SETBIT b # 1; GETBIT a #; GETRANGE b # #; STRLEN a; TTL b",
        "PFADD h # #a #b #c #d",
    ] {
        for run in [exec, eval] {
            let reply = run(&mut with_bitmaps(Group::upgraded()), &repeat(requests, 600));
            assert!(matches!(reply, Reply::Array(_)), "{requests}: {reply:?}");
        }
    }
}

#[test]
fn repeated_copies_still_exceed_the_budget() {
    let copies = repeat("SETBIT a # 1; INCR a", 600);
    for run in [exec, eval] {
        let mut group = with_bitmaps(Group::upgraded());
        assert!(matches!(run(&mut group, &copies), Reply::Error(_)));
        assert_eq!(group.query("GETBIT a 0"), Reply::Integer(0));
    }
    // Entries of earlier cluster versions keep their result.
    let reply = exec(&mut with_bitmaps(Group::new()), &repeat("SETBIT a # 1", 600));
    assert!(matches!(reply, Reply::Error(_)));
}

#[test]
fn patched_strings_behave_like_contiguous_ones() {
    let requests = repeat(
        "SETRANGE a # abcdef; BITFIELD a SET i64 131050 -# GET u8 #; GETRANGE a 16380 #; \
         EXPIRE a 100; BITCOUNT a; APPEND a #; LPUSH a x; SETBIT a 1# 1; COPY a b REPLACE; \
         APPEND b y; RENAME b c; APPEND c z; MEMORY USAGE c; APPEND c z; TYPE c; GET c; PERSIST a",
        16,
    );
    let requests: Vec<_> = requests.into_iter().map(|it| it.replace("-0", "0")).collect();
    let limited = |mut group: Group| {
        group.machine.set_limit(Limit { bytes: 1 << 30, policy: Policy::default() });
        group
    };
    let one_by_one = |group: &mut Group, requests: &[String]| {
        let run = |request: &String| match parsed(request) {
            Parsed::Read(read) => group.execute_read(&read),
            Parsed::Write(write) => group.execute(&write),
        };
        Reply::Array(requests.iter().map(run).collect())
    };
    let mut contiguous = limited(Group::new());
    let expected = exec(&mut contiguous, &requests);
    for run in [exec, eval, one_by_one] {
        let mut group = limited(Group::upgraded());
        assert!(run(&mut group, &requests) == expected);
        assert_eq!(group.machine.size().unwrap(), contiguous.machine.size().unwrap());
        let mut import = Import::new(MemStore::new()).unwrap();
        group.machine.export().unwrap().for_each(|chunk| import.feed(&chunk.unwrap()).unwrap());
        group.machine = Machine::open(import.finish().unwrap().0).unwrap();
        assert!(group.query("MGET a c") == contiguous.query("MGET a c"));
    }
}
