//! Benchmark of Kontiki's Raft core against the `raft` crate, using the harness of
//! `kontiki bench raft`. Run it with `cargo run --release -p kontiki-raft-comparison`.
//!
//! `--json` prints JSON. `--small` does a single run with a tenth of the entries.
//!
//! This is a separate package so that Kontiki does not depend on another Raft library. On
//! macOS it measures only Kontiki.

#[cfg(target_os = "linux")]
mod raft_rs;

use std::process::ExitCode;

use kontiki_bench::allocations::Counting;
use kontiki_bench::raft::{DEPTHS, Kontiki, OURS, Size, measure, table};
use mimalloc::MiMalloc;
#[cfg(target_os = "linux")]
use raft_rs::RaftRs;

#[global_allocator]
static ALLOCATOR: Counting<MiMalloc> = Counting(MiMalloc);

fn main() -> ExitCode {
    let (mut json, mut size) = (false, Size::Full);
    for flag in std::env::args().skip(1) {
        match flag.as_str() {
            "--json" => json = true,
            "--small" => size = Size::Small,
            other => {
                eprintln!("error: unknown flag `{other}`\nhint: the flags are --json and --small");
                return ExitCode::from(2);
            }
        }
    }
    let mut rows = Vec::new();
    for depth in DEPTHS {
        rows.push(measure(OURS, depth, size, Kontiki::new));
        #[cfg(target_os = "linux")]
        rows.push(measure("raft 0.7", depth, size, || RaftRs::new(false)));
        #[cfg(target_os = "linux")]
        rows.push(measure("raft 0.7, batch_append", depth, size, || RaftRs::new(true)));
    }
    match serde_json::to_string_pretty(&rows) {
        Ok(text) if json => println!("{text}"),
        _ => println!("{}", table(&rows)),
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use kontiki_bench::raft::{Group, drive};

    #[test]
    fn both_apply_same_entries_in_order() {
        for depth in [1, 64] {
            let (mut ours, mut theirs) = (Kontiki::new(), RaftRs::new(true));
            drive(&mut ours, 1000, depth);
            drive(&mut theirs, 1000, depth);
            assert_eq!(ours.sums(), theirs.sums());
        }
    }
}
