//! Microbenchmark of the apply path over an in-memory store. Reports thread CPU time per entry, and
//! the store's share of it.
//!
//! Run `cargo run --release --example apply_bench -p kontiki-kv`. An argument after `--` selects
//! the cases whose names contain it.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::{self, Parsed};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::{Machine, QueryAnswer, Verdict};
use kontiki_platform::clock::thread_cpu_time;
use kontiki_types::{ClientId, Incarnation, Index, LogId, LogTime, Seq, Slot, Term};
use kontiki_values::{MemStore, Store, WriteSet};

const CLIENTS: u64 = 64;
const KEYS: u64 = 100_000;
const ENTRIES: u64 = 1_000_000;
const VALUE: [u8; 128] = [b'v'; 128];

fn main() {
    println!("{ENTRIES} entries, {KEYS} keys, {CLIENTS} clients, values of {} bytes", VALUE.len());
    bench_store();
    for batch in [1, 16, 64, 512] {
        run("SET k v", batch, |key, _| vec![b"SET".to_vec(), key, VALUE.to_vec()]);
    }
    run("SET k v EX 100", 64, |key, _| {
        vec![b"SET".to_vec(), key, VALUE.to_vec(), b"EX".to_vec(), b"100".to_vec()]
    });
    run("INCR k", 64, |key, _| vec![b"INCR".to_vec(), key]);
    // Each case builds a single collection with at least as many elements as there are keys.
    let number = |number: u64| number.to_string().into_bytes();
    let scattered = |index| number(scatter(index + 1) % KEYS);
    run("ZADD z score k", 64, |key, index| {
        vec![b"ZADD".to_vec(), b"z".to_vec(), scattered(index), key]
    });
    run("HSET h k v", 64, |key, index| {
        vec![b"HSET".to_vec(), b"h".to_vec(), key, scattered(index)]
    });
    run("SADD s new", 64, |_, index| vec![b"SADD".to_vec(), b"s".to_vec(), number(index)]);
    run("SADD s k", 64, |key, _| vec![b"SADD".to_vec(), b"s".to_vec(), key]);
    run("RPUSH l new", 64, |key, _| vec![b"RPUSH".to_vec(), b"l".to_vec(), key]);
}

fn run(name: &str, batch: usize, request: impl Fn(Vec<u8>, u64) -> Vec<Vec<u8>>) {
    if std::env::args().nth(1).is_some_and(|filter| !name.contains(&filter)) {
        return;
    }
    let mut machine = Machine::open(MemStore::new()).expect("an empty store opens");
    let mut entries = Vec::with_capacity(batch);

    let mut elapsed = Duration::ZERO;
    for number in 0..KEYS + ENTRIES {
        let key = if number < KEYS { number } else { scatter(number) % KEYS };
        let payload = proposal(number, request(format!("key:{key:012}").into_bytes(), number));
        entries.push((LogId::new(Term(1), Index(number + 1)), Some(payload)));
        if entries.len() < batch && number + 1 < KEYS + ENTRIES {
            continue;
        }
        let start = thread_cpu_time();
        let outcomes = machine.apply(&entries).expect("entries apply").outcomes;
        if number >= KEYS {
            elapsed += thread_cpu_time() - start;
        }
        assert!(outcomes.iter().all(|outcome| matches!(outcome.verdict, Verdict::Done(_))));

        entries.clear();
    }
    let per_entry = elapsed.as_nanos() as f64 / ENTRIES as f64;
    println!("{name:16} batches of {batch:3}: {per_entry:6.0} ns per entry");
    if batch == 512 {
        bench_queries(&machine);
    }
}

/// Measures the store's minimum work for a SET: one lookup and one put.
fn bench_store() {
    let mut store = MemStore::new();
    let mut elapsed = Duration::ZERO;
    let mut batch = WriteSet::new();
    for number in 0..KEYS + ENTRIES {
        let key = if number < KEYS { number } else { scatter(number) % KEYS };
        batch.push((
            Bytes::from(format!("key:{key:012}")),
            Some(Bytes::copy_from_slice(&VALUE).into()),
        ));
        if batch.len() < 64 {
            continue;
        }
        let start = thread_cpu_time();
        for (key, _) in &batch {
            black_box(store.get(key)).expect("memory does not fail");
        }
        store.commit(&mut batch, LogId::ZERO).expect("memory does not fail");
        if number >= KEYS {
            elapsed += thread_cpu_time() - start;
        }
    }
    let per_entry = elapsed.as_nanos() as f64 / ENTRIES as f64;
    println!("{:16} batches of  64: {per_entry:6.0} ns per entry", "the store alone");
}

fn bench_queries(machine: &Machine<MemStore>) {
    let reads: Vec<_> = (0..KEYS)
        .map(|number| {
            let key = format!("key:{:012}", scatter(number) % KEYS);
            match command::parse(&[Bytes::from_static(b"GET"), key.into()], 0) {
                Ok(Parsed::Read(read)) => read,
                other => panic!("GET is a read, not {other:?}"),
            }
        })
        .collect();
    let start = thread_cpu_time();
    for read in &reads {
        let answer = machine.query(read, LogTime(0)).expect("reads are answered");
        assert!(matches!(black_box(answer), QueryAnswer::Reply(_)));
    }
    let per_read = (thread_cpu_time() - start).as_nanos() as f64 / reads.len() as f64;
    println!("{:16} {:>15} {per_read:6.0} ns per read", "GET k", "");
}

fn proposal(number: u64, request: Vec<Vec<u8>>) -> Bytes {
    let args: Vec<Bytes> = request.into_iter().map(Bytes::from).collect();
    let Ok(Parsed::Write(write)) = command::parse(&args, 0) else { panic!("not a write") };
    let mut command = Vec::new();
    write.encode(&mut command);
    let timestamp = 1_000_000 + number / 50;
    let (client, seq) = (number % CLIENTS, Seq(number / CLIENTS + 1));
    let client = ClientId { incarnation: Incarnation(1), boot: 1, connection: client };
    let (deadline, slot) = (LogTime(timestamp + 30_000), Slot::of(&args[1]));
    let command = command.into();
    let request =
        WriteRequest { client, seq, low: seq, deadline, precondition: None, slot, command };
    Proposal::write(LogTime(timestamp), request).to_bytes()
}

/// Scatters consecutive numbers (Fibonacci hashing).
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20
}
