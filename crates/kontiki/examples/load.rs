//! Exactly-once load test for the native client.
//!
//! Appends from several threads until stdin closes, then checks that every append was applied
//! exactly once. The native client guarantees this across failovers, restarts and slot migrations.
//!
//! `cargo run -p kontiki --example load -- ADDRESS...` prints a line when it starts, and exits with
//! an error at the first failed call.

use std::error::Error;
use std::io::Read;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_client::blocking::Client;
use kontiki_client::{Op, OpResult, Options};

const WORKERS: usize = 8;

/// Keys per worker, used round-robin.
const KEYS: u64 = 50;

type Failure = Box<dyn Error + Send + Sync>;

/// A worker's statistics: its number of turns, and the duration of the slowest.
struct WorkerStats {
    turns: u64,
    slowest: Duration,
}

fn key(worker: usize, turn: u64) -> String {
    format!("native:{worker}:{}", turn % KEYS)
}

/// Runs one append and one transaction, and checks the results.
fn turn(client: &Client, worker: usize, turn: u64) -> Result<(), Failure> {
    let key = key(worker, turn);
    let expected = turn / KEYS + 1;
    let length = client.append(&key, "x")?;
    if length != expected {
        return Err(format!("{key} has {length} bytes instead of {expected}").into());
    }
    // The hash tag puts both keys of the transaction in the same slot.
    let sum = format!("{{{key}}}sum");
    let ops = [Op::append(&sum, "yy"), Op::get(&key)];
    match client.transaction([], ops)?.as_deref() {
        Some([OpResult::Append { length, .. }, OpResult::Get(Some(found))])
            if *length == 2 * expected && found.value.len() as u64 == expected =>
        {
            Ok(())
        }
        other => Err(format!("{key} after {expected} turns: {other:?}").into()),
    }
}

fn run_worker(client: &Client, worker: usize, stop: &AtomicBool) -> Result<WorkerStats, Failure> {
    let mut stats = WorkerStats { turns: 0, slowest: Duration::ZERO };
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        turn(client, worker, stats.turns)?;
        stats.slowest = stats.slowest.max(start.elapsed());
        stats.turns += 1;
    }
    Ok(stats)
}

fn check(client: &Client, worker: usize, turns: u64) -> Result<(), Failure> {
    for index in 0..turns.min(KEYS) {
        let key = key(worker, index);
        let expected = (turns - index - 1) / KEYS + 1;
        let found = client.get(&key)?.map_or(0, |found| found.value.len() as u64);
        if found != expected {
            return Err(format!("{key} has {found} bytes after {expected} turns").into());
        }
    }
    Ok(())
}

fn run() -> Result<(), Failure> {
    let addresses: Vec<String> = std::env::args().skip(1).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let mut threads = Vec::new();
    for worker in 0..WORKERS {
        let mut rotated = addresses.clone();
        rotated.rotate_left(worker % addresses.len().max(1));
        let client = Client::connect(rotated, Options::default())?;
        let stop = Arc::clone(&stop);
        threads.push(thread::spawn(move || run_worker(&client, worker, &stop)));
    }
    println!("begun");
    std::io::stdin().read_to_end(&mut Vec::new())?;
    stop.store(true, Ordering::Relaxed);
    let client = Client::connect(&addresses, Options::default())?;
    let (mut turns, mut slowest) = (0, Duration::ZERO);
    for (worker, thread) in threads.into_iter().enumerate() {
        let stats = thread.join().map_err(|_| "a worker panicked")??;
        check(&client, worker, stats.turns)?;
        turns += stats.turns;
        slowest = slowest.max(stats.slowest);
    }
    println!("native: {turns} turns of a load, each done once; longest {} ms", slowest.as_millis());
    Ok(())
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}
