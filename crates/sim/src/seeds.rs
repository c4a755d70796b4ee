//! Seed selection and replay hints for tests.

use std::env;

/// Runs `scenario` for the seeds from 1 to `default`.
///
/// The environment variable `KONTIKI_SEEDS` overrides the count, and `KONTIKI_SEED` selects a
/// single seed. Each seed is printed before its run, and a panic prints the command that replays
/// it.
pub fn each_seed(name: &str, default: u64, mut scenario: impl FnMut(u64)) {
    let only = env::var("KONTIKI_SEED").ok().and_then(|seed| seed.parse().ok());
    let seeds = only.map_or_else(|| 1..=count("KONTIKI_SEEDS", default), |seed| seed..=seed);
    for seed in seeds {
        println!("{name}: seed {seed}");
        let _replay = Replay { name, seed };
        scenario(seed);
    }
}

/// Returns the number in the environment variable `name`, or `default`.
pub fn count(name: &str, default: u64) -> u64 {
    env::var(name).ok().and_then(|count| count.parse().ok()).unwrap_or(default)
}

struct Replay<'a> {
    name: &'a str,
    seed: u64,
}

impl Drop for Replay<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { name, seed } = self;
            let form = env::var("KONTIKI_ACCEPTANCE").unwrap_or_else(|_| "small".to_owned());
            println!(
                "replay: KONTIKI_ACCEPTANCE={form} KONTIKI_SEED={seed} \
                 cargo test -p kontiki-sim --test it -- --include-ignored {name}"
            );
        }
    }
}
