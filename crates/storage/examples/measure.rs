//! Microbenchmarks of the write-ahead log and the state engine on the local disk.
//!
//! `cargo run --release -p kontiki-storage --example measure [DIRECTORY]`

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_raft::{Entry, EntryData};
use kontiki_storage::engine::{Engine, GroupStore, LsmConfig, LsmEngine, Persist};
use kontiki_types::{GroupId, Incarnation, Index, LogId, Term};
use kontiki_values::{Store, WriteSet};
use kontiki_wal::disk::RealDisk;
use kontiki_wal::log::{Log, LogConfig, Update};

type BoxError = Box<dyn std::error::Error>;

fn main() -> Result<(), BoxError> {
    let dir = std::env::args_os().nth(1).map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = dir.join(format!("kontiki-measure-{}", std::process::id()));
    let result = measure_log(&dir.join("log")).and_then(|()| measure_state(&dir.join("state")));
    std::fs::remove_dir_all(&dir)?;
    result
}

/// Writes and syncs batches of 200 B entries, spread over 16 groups.
fn measure_log(dir: &Path) -> Result<(), BoxError> {
    println!("log: batch, entries/s, p50 us, p99 us, bytes written per payload byte");
    for batch in [1, 16, 256] {
        let _ = std::fs::remove_dir_all(dir);
        let (mut log, _) = Log::open(RealDisk, dir, LogConfig::new(Incarnation(1)))?;
        log.spares().fill()?;
        let spares = log.spares();
        let payload = Bytes::from(vec![7; 200]);
        let mut indexes = [0_u64; 16];
        let mut latencies = Vec::new();
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(2500) {
            let mut updates: Vec<(GroupId, Update)> = Vec::new();
            for entry in 0..batch {
                let group = (entry + latencies.len()) % 16;
                indexes[group] += 1;
                let id = LogId::new(Term(1), Index(indexes[group]));
                let entry = Entry { id, data: EntryData::Command(payload.clone()) };
                let entries = vec![entry];
                updates.push((GroupId(group as u32), Update { entries, ..Update::default() }));
            }
            let start = Instant::now();
            log.update(&updates)?;
            latencies.push(start.elapsed());
            if spares.needs_fill() {
                let spares = spares.clone();
                std::thread::spawn(move || spares.fill());
            }
        }
        let rate = (latencies.len() * batch) as f64 / started.elapsed().as_secs_f64();
        latencies.sort_unstable();
        let percentile = |percent: usize| latencies[latencies.len() * percent / 100].as_micros();
        let amplification =
            log.counters().read().bytes_written as f64 / (latencies.len() * batch * 200) as f64;
        println!(
            "{batch:4} {rate:10.0} {:6} {:6} {amplification:6.2}",
            percentile(50),
            percentile(99)
        );
        if batch == 256 {
            drop(log);
            let start = Instant::now();
            let (_, groups) = Log::open(RealDisk, dir, LogConfig::new(Incarnation(1)))?;
            let entries: usize = groups.values().map(|group| group.entries.len()).sum();
            println!("open: {entries} entries in {} ms", start.elapsed().as_millis());
        }
    }
    Ok(())
}

/// Runs read-modify-write commits of 64 rows of 128 B, while a background thread flushes.
fn measure_state(dir: &Path) -> Result<(), BoxError> {
    const KEYS: u64 = 200_000;
    let mut engine = LsmEngine::open(dir, LsmConfig::default())?;
    let mut store = engine.open_group(GroupId(1))?;
    let (persister, meter) = (store.persister(), engine.meter());
    std::thread::spawn(move || {
        loop {
            let needs_flush = meter.usage().overlay > meter.limits().overlay_bytes as u64 / 2;
            if needs_flush && persister.persist().is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    println!("state: pass, ns/read of the old row, ns/put, slowest commit us");
    let mut random = 1_u64;
    let mut index = 0;
    for pass in ["load", "overwrite", "overwrite"] {
        let (mut read_time, mut write_time, mut slowest) =
            (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        for _ in 0..KEYS * 2 / 64 {
            let keys: Vec<Bytes> = (0..64)
                .map(|_| {
                    random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    Bytes::from(format!("key:{:012}", (random >> 33) % KEYS))
                })
                .collect();
            let start = Instant::now();
            for key in &keys {
                store.get(key)?;
            }
            read_time += start.elapsed();
            index += 1;
            let mut batch: WriteSet =
                keys.into_iter().map(|key| (key, Some(vec![b'v'; 128].into()))).collect();
            let start = Instant::now();
            store.commit(&mut batch, LogId::new(Term(1), Index(index)))?;
            write_time += start.elapsed();
            slowest = slowest.max(start.elapsed());
        }
        let per_op = |time: Duration| time.as_nanos() / u128::from(KEYS * 2);
        println!(
            "{pass:9} {:6} {:6} {:6}",
            per_op(read_time),
            per_op(write_time),
            slowest.as_micros()
        );
    }
    let hot: Vec<Bytes> = (0..10_000).map(|key| Bytes::from(format!("key:{key:012}"))).collect();
    for _ in 0..2 {
        let start = Instant::now();
        for key in &hot {
            store.get(key)?;
        }
        println!("hot get: {} ns", start.elapsed().as_nanos() / hot.len() as u128);
    }
    let start = Instant::now();
    store.persister().persist()?;
    println!("persist: {} ms, {:?}", start.elapsed().as_millis(), engine.counts());
    drop((store, engine));
    Ok(())
}
