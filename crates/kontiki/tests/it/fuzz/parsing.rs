//! Properties of the parsers, on generated requests and without a cluster.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Read, Write, parse_in};
use kontiki_commands::table::{self, Group};
use kontiki_sim::random::Random;
use kontiki_types::{SYSTEM_DATABASE, split_key};

use super::generator::{Request, request};
use super::grammar;
use super::session::abbreviate;
use crate::support::scaled;

/// Calls `check` with each generated request that parses in `database`.
fn each_parsed(database: u8, check: impl Fn(&Request, Parsed)) {
    let mut random = Random::new(super::seed());
    for grammar in grammar::all().iter().filter(|grammar| !grammar.entry.is_local()) {
        for _ in 0..scaled(1000, 100) {
            let request = request(grammar, true, &mut random);
            if let Ok(command) = parse_in(database, &request, random.number()) {
                check(&request, command);
            }
        }
    }
}

/// ACL rules and SELECT act on the keys that the command table finds, so a command must use no
/// others.
#[test]
fn command_uses_only_declared_keys() {
    each_parsed(3, |request, command| {
        let entry = table::resolve(request).expect("it was parsed");
        let found = table::keys_of(request).unwrap_or_default();
        // MOVE and COPY name a second database.
        let is_mapped = !["move", "copy"].contains(&entry.name);
        let mut keys = command.keys();
        keys.dedup();
        for key in keys.into_iter().filter(|key| split_key(key).0 != SYSTEM_DATABASE) {
            // Scripts map their keys with each call.
            let (database, name) =
                if entry.group == Group::Scripting { (3, &key[..]) } else { split_key(key) };
            assert!(
                found.iter().any(|found| *found == name) && (database == 3 || !is_mapped),
                "{}",
                abbreviate(std::slice::from_ref(request))
            );
        }
    });
}

#[test]
fn command_encoding_round_trips() {
    // Encodings are compared, since NaN does not equal itself.
    let encoded = |command: &Parsed| {
        let mut bytes = Vec::new();
        match command {
            Parsed::Read(read) => read.encode(&mut bytes),
            Parsed::Write(write) => write.encode(&mut bytes),
        }
        Bytes::from(bytes)
    };
    each_parsed(0, |request, command| {
        let bytes = encoded(&command);
        let decoded = match command {
            Parsed::Read(_) => Read::decode(&bytes).map(Parsed::Read),
            Parsed::Write(_) => Write::decode(&bytes).map(Parsed::Write),
        };
        let is_same = decoded.as_ref().is_ok_and(|decoded| encoded(decoded) == bytes);
        assert!(is_same, "{:?}: {}", decoded.err(), abbreviate(std::slice::from_ref(request)));
    });
}
