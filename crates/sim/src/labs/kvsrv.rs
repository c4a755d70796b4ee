//! The 2024 and 2025 single-server suites, including their memory tests.
//!
//! Memory is measured as the encoded size of the live state: the state machine's snapshot,
//! including completion records, plus the retained log. In scenarios with large values, a single
//! value is enough to trigger log compaction.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::keyspace::DbSize;
use kontiki_commands::command::strings::Get;
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_values::Reply;

use super::kvraft::append_all;
use super::store::{Clerk, Event, Generic, HistoryRecorder, Service, compacting, config};
use super::{Lab, fails, lab};
use crate::invariants::{Checked, Violation};
use crate::store_cluster::StoreConfig;

/// The 2024 scenarios.
pub(super) const SUITE: &[Lab] = &[
    lab("lab-kvsrv-basic", "1 client of one node, 15 s", |seed| Generic::new(1, 1).run(seed)),
    lab("lab-kvsrv-concurrent", "5 clients on shared keys", |seed| {
        Generic::new(5, 1).random_keys().run(seed)
    }),
    lab("lab-kvsrv-unreliable", "the same over an unreliable network", |seed| {
        Generic::new(5, 1).unreliable().random_keys().run(seed)
    }),
    lab("lab-kvsrv-unreliable-one-key", "5 clients append 10 times to one key, each once", one_key),
    lab("lab-kvsrv-mem-get", "10 MiB read by 2 clients and overwritten: below 10 MiB", mem_get),
    lab("lab-kvsrv-mem-put", "10 MiB written by 2 clients and overwritten: below 10 MiB", mem_put),
    lab("lab-kvsrv-mem-append", "two large appends: at most three times one of them", mem_append),
    lab("lab-kvsrv-mem-put-many-clients", "100,000 clients put: at most 200 bytes each", put_many),
    lab("lab-kvsrv-mem-get-many-clients", "100,000 clients get: below 10 bytes each", get_many),
    lab("lab-kvsrv-mem-many-appends", "1,000 appends of 1,000 bytes: below 3 MB", many_appends),
];

/// The 2025 scenarios, with versioned conditional puts.
pub(super) const VERSIONED: &[Lab] = &[
    lab(
        "lab-kvsrv1-reliable-put",
        "versioned puts: create, update, conflict, absent key",
        reliable_put,
    ),
    lab(
        "lab-kvsrv1-put-concurrent",
        "10 clients on one key for 1 s: version = successes",
        |seed| put_concurrent(&mut Service::new(config(1), seed)),
    ),
    lab("lab-kvsrv1-mem-put-many-clients", "100,000 clients: at most 200 bytes each", |seed| {
        let mut service = Service::new(large_value_config(), seed);
        let put = |at: usize| put_if(&at.to_string(), "", 0);
        let per_client = bytes_per_client(&mut service, put)?;
        demand!(per_client <= 200, "{per_client} bytes for each client");
        Ok(())
    }),
    lab("lab-kvsrv1-unreliable-net", "100 puts with losses: one version each", unreliable_net),
];

fn one_key(seed: u64) -> Checked {
    let mut service = Service::new(config(1), seed);
    service.make_unreliable();
    append_all(&mut service, 5, 10)
}

const MIB: usize = 1 << 20;

/// Configures a single node that accepts 10 MiB values and compacts them out of its log.
fn large_value_config() -> StoreConfig {
    StoreConfig { segment_bytes: 32 << 20, ..compacting(1, 1 << 10) }
}

fn set(service: &mut Service, clerk: Clerk, key: &str, value: &[u8]) -> Checked {
    service.send(clerk, &[b"SET", key.as_bytes(), value])?;
    demand_eq!(service.wait_for_reply(clerk)?.reply, Reply::Ok, "the reply");
    Ok(())
}

/// Returns the size of the node's live state after log compaction.
fn live_bytes(service: &mut Service) -> Result<u64, Violation> {
    service.settle()?;
    service.cluster.commit_states();
    let bytes = service.cluster.node_ids().into_iter().map(|node| service.cluster.live_bytes(node));
    Ok(bytes.max().unwrap_or(0))
}

fn mem_get(seed: u64) -> Checked {
    let mut service = Service::new(large_value_config(), seed);
    service.make_unreliable();
    let clerks = [service.clerk(), service.clerk()];
    let value = vec![b'x'; 10 * MIB];
    set(&mut service, clerks[0], "k", &value)?;
    let live = live_bytes(&mut service)?;
    demand!(live >= 10 << 20, "{live} bytes with a value of 10 MiB");
    for clerk in clerks {
        demand_eq!(service.get(clerk, "k")?.len(), value.len(), "the length that is read");
    }
    for clerk in clerks {
        set(&mut service, clerk, "k", b"0")?;
    }
    below_10_mib(&mut service)
}

fn mem_put(seed: u64) -> Checked {
    let mut service = Service::new(large_value_config(), seed);
    let clerks = [service.clerk(), service.clerk()];
    let value = vec![b'x'; 10 * MIB];
    set(&mut service, clerks[0], "k", &value)?;
    set(&mut service, clerks[1], "k", &value)?;
    set(&mut service, clerks[1], "k", b"")?;
    below_10_mib(&mut service)
}

fn below_10_mib(service: &mut Service) -> Checked {
    let bytes = live_bytes(service)?;
    demand!(bytes < 10 << 20, "{bytes} bytes are kept of an overwritten value");
    Ok(())
}

/// `APPEND` limits values to 32 MiB, so each append is 4 MiB, a third of the memory bound.
fn mem_append(seed: u64) -> Checked {
    let mut service = Service::new(large_value_config(), seed);
    let clerks = [service.clerk(), service.clerk()];
    let chunk = vec![b'x'; 4 * MIB];
    for (index, clerk) in clerks.into_iter().enumerate() {
        service.send(clerk, &[b"APPEND", b"k", &chunk])?;
        let length = Reply::Integer(((index + 1) * chunk.len()) as i64);
        demand_eq!(service.wait_for_reply(clerk)?.reply, length, "the length");
    }
    let bytes = live_bytes(&mut service)?;
    demand!(bytes <= 3 * chunk.len() as u64, "{bytes} bytes are kept");
    Ok(())
}

/// Runs one command from each of 100,000 clients, 1,000 at a time. Returns the growth of the live
/// state per client, in bytes.
fn bytes_per_client(
    service: &mut Service,
    command: impl Fn(usize) -> Parsed,
) -> Result<u64, Violation> {
    const CLIENTS: usize = 100_000;
    const BATCH_SIZE: usize = 1000;
    let first = service.clerk();
    service.execute_command(first, command(0))?;
    let before = live_bytes(service)?;
    for batch in 0..CLIENTS / BATCH_SIZE {
        for index in 0..BATCH_SIZE {
            let clerk = service.clerk();
            service.send_command(clerk, command(batch * BATCH_SIZE + index + 1));
        }
        let end = service.cluster.now() + Duration::from_secs(10);
        for _ in 0..BATCH_SIZE {
            if !matches!(service.next_event(end)?, Some(Event::Done(_))) {
                return fails("clients are not answered within 10 s".to_owned());
            }
        }
    }
    let waiting =
        service.cluster.node_ids().into_iter().find_map(|node| service.cluster.status(node));
    let waiting = waiting.map(|status| (status.pending_writes, status.waiting_reads));
    demand_eq!(waiting, Some((0, 0)), "the number of pending requests");
    Ok(live_bytes(service)?.saturating_sub(before).div_ceil(CLIENTS as u64))
}

fn put_many(seed: u64) -> Checked {
    let mut service = Service::new(large_value_config(), seed);
    let put = |index: usize| {
        let words = ["SET".into(), index.to_string().into(), Bytes::new()];
        kontiki_commands::command::parse(&words, 0).unwrap_or(DbSize {}.into())
    };
    let per_client = bytes_per_client(&mut service, put)?;
    demand!(per_client <= 200, "{per_client} bytes for each client");
    // Sanity-check the measurement: each client leaves a key and a completion record.
    demand!(per_client >= 20, "only {per_client} bytes for each client");
    Ok(())
}

fn get_many(seed: u64) -> Checked {
    let mut service = Service::new(large_value_config(), seed);
    let get = |index: usize| Parsed::from(Get { key: index.to_string().into() });
    let per_client = bytes_per_client(&mut service, get)?;
    demand!(per_client < 10, "{per_client} bytes for each client");
    Ok(())
}

fn many_appends(seed: u64) -> Checked {
    let mut service = Service::new(large_value_config(), seed);
    let clerk = service.clerk();
    let chunk = "x".repeat(1000);
    for index in 1..=1000 {
        let reply = service.execute(clerk, &["APPEND", "k", &chunk])?;
        demand_eq!(reply, Reply::Integer(index * 1000), "the length");
    }
    let bytes = live_bytes(&mut service)?;
    demand!(bytes < 3_000_000, "{bytes} bytes are kept");
    Ok(())
}

pub(super) fn put_if(key: &str, value: &str, version: u64) -> Parsed {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Parsed::Write(Write::PutIfVersion { key, value, version })
}

fn get_with_version(key: &str) -> Parsed {
    Parsed::Read(Read::GetWithVersion { key: key.to_owned().into() })
}

/// Parses the reply to a conditional put: `Ok` with the new version, or `Err` with the current one.
pub(super) fn put_result(reply: &Reply) -> Result<Result<i64, i64>, Violation> {
    match reply {
        Reply::Array(items) => match items.as_slice() {
            [Reply::Integer(1), Reply::Integer(version)] => Ok(Ok(*version)),
            [Reply::Integer(0), Reply::Integer(version)] => Ok(Err(*version)),
            _ => fails(format!("a put returns {items:?}")),
        },
        other => fails(format!("a put returns {other:?}")),
    }
}

/// Parses the reply to a versioned get. An absent key has version 0.
pub(super) fn get_result(reply: &Reply) -> Result<(Bytes, i64), Violation> {
    match reply {
        Reply::Array(items) => match items.as_slice() {
            [Reply::Bulk(value), Reply::Integer(version)] => Ok((value.clone(), *version)),
            [Reply::Nil, Reply::Integer(version)] => Ok((Bytes::new(), *version)),
            _ => fails(format!("a get returns {items:?}")),
        },
        Reply::Nil => Ok((Bytes::new(), 0)),
        other => fails(format!("a get returns {other:?}")),
    }
}

fn reliable_put(seed: u64) -> Checked {
    let mut service = Service::new(config(1), seed);
    let clerk = service.clerk();
    let mut put = |value, version| {
        let reply = service.execute_command(clerk, put_if("k", value, version))?;
        put_result(&reply)
    };
    demand_eq!(put("a", 1)?, Err(0), "a put of version 1 on an absent key");
    demand_eq!(put("a", 0)?, Ok(1), "a put that creates");
    demand_eq!(put("b", 0)?, Err(1), "a create of an existing key");
    demand_eq!(put("b", 1)?, Ok(2), "a put of the current version");
    demand_eq!(put("c", 1)?, Err(2), "a put of an older version");
    let reply = service.execute_command(clerk, get_with_version("k"))?;
    demand_eq!(get_result(&reply)?, (Bytes::from("b"), 2), "value and version");
    let reply = service.execute_command(clerk, get_with_version("other"))?;
    demand_eq!(get_result(&reply)?.1, 0, "the version of an absent key");
    Ok(())
}

/// Runs ten clients that read and conditionally put one key for a second. Each version must come
/// from exactly one successful put.
fn put_concurrent(service: &mut Service) -> Checked {
    service.leader()?;
    let end = service.cluster.now() + Duration::from_secs(1);
    let clerks: Vec<_> = (0..10).map(|_| service.clerk()).collect();
    for &clerk in &clerks {
        service.send_command(clerk, get_with_version("k"));
    }
    let (mut busy, mut successes, mut refused) = (clerks.len(), 0, 0);
    let mut values_by_version = std::collections::BTreeMap::new();
    while busy > 0 {
        let limit = end + Duration::from_secs(30);
        let Some(Event::Done(done)) = service.next_event(limit)? else {
            return fails(format!("{busy} clients are not answered"));
        };
        let next = match &done.command {
            Parsed::Write(Write::PutIfVersion { value, .. }) => {
                match put_result(&done.reply)? {
                    Ok(version) => {
                        successes += 1;
                        let before = values_by_version.insert(version, value.clone());
                        demand!(before.is_none(), "version {version} was created twice");
                    }
                    Err(_) => refused += 1,
                }
                get_with_version("k")
            }
            _ => {
                let (value, version) = get_result(&done.reply)?;
                let written = values_by_version.get(&version);
                demand!(
                    written.is_none_or(|written| *written == value),
                    "version {version} was written as {written:?} and is read as {value:?}"
                );
                let value = format!("{} {}", done.at.0, successes + refused);
                put_if("k", &value, version.unsigned_abs())
            }
        };
        if service.cluster.now() < end || matches!(next, Parsed::Write(_)) {
            service.send_command(done.clerk, next);
        } else {
            busy -= 1;
        }
    }
    demand!(refused > 0, "10 clients never conflicted");
    let reply = service.execute_command(clerks[0], get_with_version("k"))?;
    demand_eq!(get_result(&reply)?.1, successes, "the version, by the number of successes");
    Ok(())
}

/// Retries puts over a lossy network. Where the course's clerk must report "maybe", a retry here
/// returns the original result.
fn unreliable_net(seed: u64) -> Checked {
    let mut service = Service::new(config(1), seed);
    service.make_unreliable();
    let clerk = service.clerk();
    let (mut retried, mut recorder) = (0, HistoryRecorder::default());
    for version in 0..100 {
        service.send_command(clerk, put_if("k", &version.to_string(), version));
        let done = service.wait_for_reply(clerk)?;
        recorder.record(&done);
        // The first put also opens the session, so its attempts do not count.
        retried += u64::from(version > 0 && done.attempts > 1);
        demand_eq!(put_result(&done.reply)?, Ok(version as i64 + 1), "the new version");
    }
    demand!(retried > 0, "no message was lost, so no put was retried");
    let reply = service.execute_command(clerk, get_with_version("k"))?;
    demand_eq!(get_result(&reply)?, (Bytes::from("99"), 100), "value and version");
    Ok(())
}
