//! Bulk loading of test data. Values are derived from their keys, so they can be verified later.

use anyhow::{Result, anyhow, ensure};
use kontiki_testkit::resp::Client;
use std::net::SocketAddr;
use std::time::Instant;

use super::fill_with_noise;

const CLIENTS: u64 = 8;
/// Pipeline depth per client.
const BATCH: u64 = 64;

/// The dimensions of a data set.
#[derive(Clone, Copy)]
pub(super) struct Dataset {
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
}

impl Dataset {
    pub(super) fn bytes(self) -> u64 {
        self.keys * self.value_bytes as u64
    }
}

pub(super) fn key(number: u64) -> String {
    format!("key-{number:010}")
}

pub(super) fn value(number: u64, length: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(length + 7);
    fill_with_noise(&mut value, length, number);
    value.truncate(length);
    value
}

/// Writes each key once, spreading the clients over `addresses`.
pub(super) fn fill(addresses: &[SocketAddr], data: Dataset) -> Result<()> {
    let start = Instant::now();
    write_concurrently(addresses, data)?;
    println!("{} MB written in {:.1} s", data.bytes() >> 20, start.elapsed().as_secs_f64());
    Ok(())
}

/// Partitions the keys among concurrent clients.
fn write_concurrently(addresses: &[SocketAddr], data: Dataset) -> Result<()> {
    let writers: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let address = addresses[client as usize % addresses.len()];
            let numbers: Vec<u64> = (client..data.keys).step_by(CLIENTS as usize).collect();
            std::thread::spawn(move || write(address, data, &numbers))
        })
        .collect();
    for writer in writers {
        writer.join().map_err(|_| anyhow!("a writer panicked"))??;
    }
    Ok(())
}

fn write(address: SocketAddr, data: Dataset, numbers: &[u64]) -> Result<()> {
    let mut connection = Client::connect(address)?;
    for batch in numbers.chunks(BATCH as usize) {
        for &number in batch {
            let (key, value) = (key(number), value(number, data.value_bytes));
            connection.queue(&[b"SET", key.as_bytes(), &value]);
        }
        connection.flush()?;
        for number in batch {
            let reply = connection.read_reply()?;
            ensure!(reply.is_ok(), "SET of key {number} returned {reply:?}");
        }
    }
    Ok(())
}
