//! Mutation testing: injects each bug in turn and counts the seeds needed to detect it, from
//! several starting seeds.
//!
//! ```text
//! cargo run --release -p kontiki-sim --features plants --example plants -- [SEARCHES [BOUND [NAME]...]]
//! ```
//!
//! `NAME` is a bug or an area: `handoff` (bugs that need a sharded store), `types` (collections,
//! scripts and blocked clients), `pages` (pages of large collections), `joint` (cross-group
//! transactions) or `store` (all others).
//!
//! Each output line has the median, the seed count of each search, and the violated properties. A
//! seed counts only if it passes without the bug.

use std::env::args;
use std::time::Instant;

use kontiki_sim::injection::{Found, InjectedBug, median, run_of, search};

/// Distance between the starting seeds of the searches for one bug.
const APART: u64 = 1_000_000;

fn main() {
    // A failed assertion counts as a detection, so suppress the panic messages.
    std::panic::set_hook(Box::new(|_| {}));
    let mut numbers = args().skip(1).map_while(|word| word.parse::<u64>().ok());
    let searches = numbers.next().unwrap_or(5);
    let bound = numbers.next().unwrap_or(2000);
    let names: Vec<String> = args().skip(1).filter(|word| word.parse::<u64>().is_err()).collect();
    let (mut missed, mut unsound) = (0, Vec::new());
    for &bug in InjectedBug::ALL {
        let area = match bug {
            bug if bug.affects_migration() => "handoff",
            bug if bug.affects_data_types() => "types",
            bug if bug.affects_paging() => "pages",
            bug if bug.affects_transactions() || bug.affects_serializability() => "joint",
            _ => "store",
        };
        if !names.is_empty() && !names.iter().any(|name| [bug.name(), area].contains(&&**name)) {
            continue;
        }
        let start = Instant::now();
        let found: Vec<_> =
            (1..=searches).map(|round| find(bug, round * APART, bound, &mut unsound)).collect();
        let counts: Vec<_> = found
            .iter()
            .map(|detection| detection.as_ref().map(|detection| detection.seeds))
            .collect();
        let median_seeds = median(counts.clone());
        missed += u32::from(median_seeds.is_none());
        let text = |count: &Option<u64>| count.map_or("-".to_owned(), |count| count.to_string());
        let counts: Vec<_> = counts.iter().map(text).collect();
        let mut properties: Vec<_> =
            found.iter().flatten().map(|detection| detection.violation.property).collect();
        properties.sort_unstable();
        properties.dedup();
        println!(
            "{bug:26} | {:>5} | {} | {}",
            text(&median_seeds),
            counts.join(", "),
            properties.join("; "),
        );
        eprintln!("{bug}: {:.1?}", start.elapsed());
        if let Some(detection) = found.iter().flatten().next() {
            eprintln!("  seed {}: {}", detection.seed, detection.violation);
        }
    }
    if missed > 0 || !unsound.is_empty() {
        println!("{missed} injected bugs were not found by most of their searches");
        println!("seeds that also fail without an injected bug: {unsound:?}");
        std::process::exit(1);
    }
}

/// Searches for a seed that fails only with the bug. Seeds that also fail without it are added to
/// `unsound`.
fn find(bug: InjectedBug, first: u64, bound: u64, unsound: &mut Vec<u64>) -> Option<Found> {
    let mut from = first;
    loop {
        let found = search(bug, from, first + bound - from, run_of(bug))?;
        from = found.seed;
        if found.passes_without {
            return Some(Found { seeds: from - first, ..found });
        }
        eprintln!("seed {from} also fails without {bug}: {}", found.violation);
        unsound.push(from);
    }
}
