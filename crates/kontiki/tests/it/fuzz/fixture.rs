//! The data and users that the fuzzer starts from, and snapshots of a store for comparison.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_types::DATABASES;

use super::generator::Request;
use super::session::{try_all, words};
use super::values::KINDS;
use crate::support::until;

/// A canary string in every protected value of database 0.
const CANARY_0: &str = "canary-0";
/// A canary string in every protected value of database 1, in the function library, and in a
/// password hash.
const CANARY_1: &str = "ca11ab1e";

/// A user whose requests the fuzzer generates.
pub(super) struct Role {
    pub(super) name: &'static str,
    /// Its ACL rules; `None` for `default`.
    pub(super) rules: Option<&'static str>,
    /// Whether its requests target the protected keys, which its rules must then deny.
    pub(super) targets_protected_keys: bool,
    pub(super) may_select: bool,
    /// The strings that it must never receive.
    pub(super) canaries: &'static [&'static str],
}

pub(super) const DEFAULT: Role = Role {
    name: "default",
    rules: None,
    targets_protected_keys: false,
    may_select: true,
    canaries: &[],
};

pub(super) const RESTRICTED: [Role; 3] = [
    Role {
        name: "tenant",
        rules: Some("~own:* &own:* +@all -@admin -flushall -flushdb -swapdb -function"),
        targets_protected_keys: true,
        may_select: true,
        canaries: &[CANARY_0, CANARY_1],
    },
    Role {
        name: "reader",
        rules: Some("%R~* +@all -@admin -flushall -flushdb -swapdb -function -select -xreadgroup"),
        targets_protected_keys: true,
        may_select: false,
        canaries: &[CANARY_1],
    },
    Role {
        name: "confined",
        rules: Some("~* &* +@all -@admin -flushall -flushdb -swapdb -function -select -move -copy"),
        targets_protected_keys: false,
        may_select: false,
        canaries: &[CANARY_1],
    },
];

/// Lua that executes `ARGV[2..]` as a command, `ARGV[1]` times.
pub(super) const RUN: &str = "local reply for _ = 1, tonumber(ARGV[1]) do reply = redis.pcall(unpack(ARGV, 2)) end return reply";

/// Elements of each large collection: enough for several pages.
const LARGE_ELEMENTS: usize = 3000;

fn all(address: &str, requests: &[Request]) -> Vec<Reply> {
    until("replies to the fixture's requests", || try_all(address, requests))
}

/// Returns requests that replace `key` by a value of the given kind.
fn fill(key: &str, kind: &str, members: &[String]) -> Vec<Request> {
    let each = |element: &dyn Fn(usize, &String) -> String| {
        members
            .iter()
            .enumerate()
            .map(|(at, member)| element(at, member))
            .collect::<Vec<_>>()
            .join(" ")
    };
    let last = &members[members.len() - 1];
    let lines = match kind {
        "string" if members.len() == LARGE_ELEMENTS => vec![format!("SETRANGE {key} 1048575 x")],
        "string" => vec![format!("SET {key} {last}")],
        "hash" => vec![format!("HSET {key} {}", each(&|at, member| format!("{at} {member}")))],
        "list" => vec![format!("RPUSH {key} {}", members.join(" "))],
        "set" => vec![format!("SADD {key} {}", members.join(" "))],
        "hll" => vec![format!("PFADD {key} {}", members.join(" "))],
        "zset" => vec![format!("ZADD {key} {}", each(&|at, member| format!("{at} {member}")))],
        "geo" => vec![format!("GEOADD {key} {}", each(&|at, member| format!("1.{at} 1 {member}")))],
        _ => vec![
            format!("XADD {key} 1-1 {}", each(&|at, member| format!("{at} {member}"))),
            format!("XADD {key} 2-1 field {last}"),
            format!("XGROUP CREATE {key} group 0"),
            format!("XREADGROUP GROUP group 1 COUNT 1 STREAMS {key} >"),
        ],
    };
    [format!("DEL {key}")].iter().chain(&lines).map(|line| words(line)).collect()
}

/// Returns the requests that create the unprotected keys: small and large ones of each kind.
pub(super) fn own_keys() -> Vec<Request> {
    let numbers: Vec<String> = (0..LARGE_ELEMENTS).map(|number| number.to_string()).collect();
    let mut requests = Vec::new();
    for kind in KINDS {
        requests.extend(fill(&format!("own:{kind}0"), kind, &numbers[..4]));
        requests.extend(fill(&format!("own:{kind}1"), kind, &numbers[..11]));
        requests.extend(fill(&format!("own:{{tag}}{kind}0"), kind, &numbers[..4]));
        requests.extend(fill(&format!("own:{kind}:large"), kind, &numbers));
    }
    requests
}

/// Creates the users, the function library and the keys, replacing those that exist.
pub(super) fn install(address: &str) {
    let mut requests = Vec::new();
    for Role { name, rules, .. } in RESTRICTED {
        let (hash, rules) = (CANARY_1.repeat(8), rules.expect("rules"));
        requests.push(words(&format!("ACL SETUSER {name} reset on >{name} #{hash} {rules}")));
    }
    let library = format!(
        "#!lua name=fixture\n-- {CANARY_1}\nredis.register_function('run', function(_, ARGV) {RUN} end)"
    );
    requests.push([words("FUNCTION LOAD REPLACE"), vec![library.into()]].concat());
    for (database, canary) in [(1, CANARY_1), (0, CANARY_0)] {
        requests.push(words(&format!("SELECT {database}")));
        for kind in KINDS {
            requests.extend(fill(&format!("secret:{kind}0"), kind, &[canary.to_owned()]));
        }
    }
    requests.extend(own_keys());
    for (reply, request) in all(address, &requests).iter().zip(&requests) {
        assert!(!matches!(reply, Reply::Error(_)), "{:?}: {reply:?}", &request[..2]);
    }
}

/// Returns the state that no restricted user may change. The keys that end in 1 do not exist.
pub(super) fn protected(address: &str) -> Vec<Reply> {
    let mut requests = vec![words("FUNCTION LIST LIBRARYNAME fixture WITHCODE")];
    requests.extend(RESTRICTED.iter().map(|role| words(&format!("ACL GETUSER {}", role.name))));
    for database in 0..2 {
        requests.push(words(&format!("SELECT {database}")));
        for kind in KINDS {
            for request in ["DUMP secret:_0", "PEXPIRETIME secret:_0", "EXISTS secret:_1"] {
                requests.push(words(&request.replace('_', kind)));
            }
        }
    }
    all(address, &requests)
}

/// Returns a checksum of every value, user and library, by name. Leaves out keys that expire within
/// a day of `start`, since they may do so between two snapshots.
pub(super) fn snapshot(address: &str, start: SystemTime) -> BTreeMap<String, String> {
    let horizon = start.duration_since(SystemTime::UNIX_EPOCH).expect("a clock")
        + Duration::from_secs(86_400);
    let digest = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => format!("{} bytes, CRC {:08x}", bytes.len(), crc32c::crc32c(bytes)),
        other => format!("CRC {:08x}", crc32c::crc32c(format!("{other:?}").as_bytes())),
    };
    let mut found = BTreeMap::new();
    for request in ["ACL LIST", "FUNCTION DUMP"] {
        found.insert(request.to_owned(), digest(&all(address, &[words(request)])[0]));
    }
    for database in 0..DATABASES {
        let select = words(&format!("SELECT {database}"));
        let listed = all(address, &[select.clone(), words("KEYS *")]);
        let Reply::Array(keys) = &listed[1] else { panic!("KEYS: {listed:?}") };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("KEYS: {key:?}") };
            let on_key = |name: &'static str| vec![Bytes::from(name), key.clone()];
            let replies = all(address, &[select.clone(), on_key("PEXPIRETIME"), on_key("DUMP")]);
            let Reply::Integer(expiry) = replies[1] else { panic!("{key:?}: {replies:?}") };
            if expiry == -1 || i128::from(expiry) > horizon.as_millis() as i128 {
                let name = key[..key.len().min(32)].escape_ascii();
                let name = format!("key \"{name}\" ({} bytes) of database {database}", key.len());
                found.insert(name, format!("{}, expiry {expiry}", digest(&replies[2])));
            }
        }
    }
    found
}
