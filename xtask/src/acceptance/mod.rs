//! Acceptance tests: black-box checks of the store's guarantees against the release binary.
//!
//! Each suite covers one subject, such as `failover`. Its items drive real processes and stock
//! clients under a time limit, and return measurements. CI runs `--small`, a scaled-down form of
//! the same items.

mod aliases;
mod cluster;
mod dataset;
mod disks;
mod failover;
mod load;
mod machine;
mod mapreduce;
mod metrics;
mod moves;
mod operation;
mod report;
mod runners;
mod simulation;
mod wait;

use anyhow::{Context as _, Result, anyhow, bail};
use serde_json::{Map, Value};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use crate::program::{self, Program};
use report::{Entry, Outcome, Report};

/// An item's measurements, by name.
type Measurements = Map<String, Value>;

/// A named group of related items.
struct Suite {
    name: &'static str,
    items: &'static [Item],
}

static SUITES: [Suite; 6] = [
    Suite { name: "failover", items: &failover::ITEMS },
    Suite { name: "simulation", items: &simulation::ITEMS },
    Suite { name: "mapreduce", items: &mapreduce::ITEMS },
    Suite { name: "moves", items: &moves::ITEMS },
    Suite { name: "disks", items: &disks::ITEMS },
    Suite { name: "operation", items: &operation::ITEMS },
];

/// Returns the names of all suites.
fn suites() -> impl Iterator<Item = &'static str> {
    SUITES.iter().map(|suite| suite.name)
}

/// One acceptance test.
struct Item {
    /// The name for `--item`.
    name: &'static str,
    title: &'static str,
    /// The timeout, after which the item fails and its processes are killed.
    timeout: Duration,
    run: fn(&Context) -> Result<Measurements>,
}

const fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

/// An item's execution environment.
#[derive(Clone)]
struct Context {
    root: PathBuf,
    /// The binary under test: the release build, or the test build in a small run.
    binary: PathBuf,
    /// The item's own directory on the project's disk, initially empty.
    scratch: PathBuf,
    small: bool,
}

impl Context {
    /// Selects `full` or `small` according to the run mode.
    fn scaled<T>(&self, full: T, small: T) -> T {
        if self.small { small } else { full }
    }
}

/// An error that marks an item as skipped on this machine, with the reason.
#[derive(Debug)]
struct Skip(String);

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Skip {}

/// Skips the item unless these programs are installed.
fn require_programs(programs: &[&str]) -> Result<()> {
    let missing: Vec<&str> =
        programs.iter().copied().filter(|name| !program::is_installed(name)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(anyhow!(Skip(format!(
        "not installed: {} (bash .ci/run installs them)",
        missing.join(", ")
    ))))
}

/// Appends incompressible bytes derived from `seed` until `value` has `length` bytes, or up to
/// seven more.
fn fill_with_noise(value: &mut Vec<u8>, length: usize, seed: u64) {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    while value.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
}

/// Runs `cargo xtask acceptance SUITE [--item ITEM]... [--small]`.
pub fn run(root: &Path, arguments: &[String]) -> Result<bool> {
    let options = Arguments::parse(arguments)?;
    let target = crate::target_directory(root);
    let dir = target.join("acceptance");
    std::fs::create_dir_all(&dir)?;
    program::mirror_groups_to(dir.join("running"));
    // A small run reuses the artifacts of `cargo test --workspace`.
    let (build, profile_dir): (&[&str], _) = match options.small {
        true => (&["test", "--workspace", "--no-run", "--quiet"], "debug"),
        false => (&["build", "--release"], "release"),
    };
    if !Program::new("cargo").args(build).args(["--locked"]).current_dir(root).succeeds()? {
        bail!("the binary does not build");
    }
    let file = match options.small {
        true => dir.join(format!("{}-small.json", options.suite.name)),
        false => root.join(format!("bench/results/{}.json", options.suite.name)),
    };
    let order = options.suite.items.iter().map(|item| item.name).collect();
    let mut report = Report::open(root, &file, options.suite.name, order, options.small)?;
    let mut all_passed = true;
    for item in &options.items {
        let context = Context {
            root: root.to_path_buf(),
            binary: target.join(profile_dir).join("kontiki"),
            scratch: dir.join(format!("item-{}", item.name)),
            small: options.small,
        };
        println!("acceptance: {} {}", item.name, item.title);
        let entry = run_item(item, context, &report)?;
        println!("{entry}");
        all_passed &= entry.outcome != Outcome::Failed;
        report.upsert(entry);
        report.write(&file)?;
    }
    println!("acceptance: {}", file.display());
    Ok(all_passed)
}

/// Runs an item on its own thread, which is abandoned on timeout.
fn run_item(item: &Item, context: Context, report: &Report) -> Result<Entry> {
    let scratch = context.scratch.clone();
    if scratch.exists() {
        std::fs::remove_dir_all(&scratch).with_context(|| scratch.display().to_string())?;
    }
    std::fs::create_dir_all(&scratch)?;
    let started = Instant::now();
    let (sender, receiver) = channel();
    let run_fn = item.run;
    std::thread::spawn(move || sender.send(run_fn(&context)));
    let result = match receiver.recv_timeout(item.timeout) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => {
            program::terminate_all_groups();
            Err(anyhow!("took longer than {} s", item.timeout.as_secs()))
        }
        Err(RecvTimeoutError::Disconnected) => Err(anyhow!("the item panicked; see above")),
    };
    let (outcome, measurements, reason) = match result {
        Ok(measurements) => (Outcome::Passed, measurements, None),
        Err(error) => match error.downcast_ref::<Skip>() {
            Some(skip) if std::env::var_os("CI").is_none() => {
                (Outcome::Skipped, Measurements::new(), Some(skip.to_string()))
            }
            _ => (Outcome::Failed, Measurements::new(), Some(format!("{error:#}"))),
        },
    };
    // Keep a failed item's files for debugging.
    if outcome == Outcome::Passed {
        let _ = std::fs::remove_dir_all(&scratch);
    }
    Ok(Entry {
        item: item.name.to_string(),
        title: item.title.to_string(),
        outcome,
        seconds: (started.elapsed().as_secs_f64() * 10.0).round() / 10.0,
        commit: report.commit().to_string(),
        date: machine::date()?,
        machine: report.machine().clone(),
        measurements,
        reason,
    })
}

/// The parsed command line.
struct Arguments {
    suite: &'static Suite,
    items: Vec<&'static Item>,
    small: bool,
}

impl Arguments {
    fn parse(arguments: &[String]) -> Result<Arguments> {
        let known = || suites().collect::<Vec<_>>().join(", ");
        let Some((suite_argument, rest)) = arguments.split_first() else {
            bail!("which suite?\nhint: there are {}", known());
        };
        let named = aliases::suite(suite_argument);
        let Some(suite) = SUITES.iter().find(|suite| suite.name == named) else {
            bail!("unknown suite `{suite_argument}`\nhint: there are {}", known());
        };
        let mut names = Vec::new();
        let mut small = false;
        let mut rest = rest.iter();
        while let Some(argument) = rest.next() {
            match (argument.as_str(), rest.as_slice().first()) {
                ("--small", _) => small = true,
                ("--item", Some(name)) => {
                    names.push(name.clone());
                    rest.next();
                }
                _ => bail!("unknown argument `{argument}`\nhint: --item ITEM or --small"),
            }
        }
        Ok(Arguments { suite, items: select_items(suite, &names)?, small })
    }
}

/// Returns the named items, or all items if `names` is empty.
fn select_items(suite: &'static Suite, names: &[String]) -> Result<Vec<&'static Item>> {
    let mut selected: Vec<&str> = Vec::new();
    for name in names {
        let by_number = aliases::items(suite.name, name);
        if by_number.is_empty() && suite.items.iter().all(|item| item.name != name) {
            let known: Vec<&str> = suite.items.iter().map(|item| item.name).collect();
            bail!("no item `{name}`\nhint: the items are {}", known.join(", "));
        }
        selected.push(name);
        selected.extend(by_number);
    }
    let is_wanted = |item: &&Item| names.is_empty() || selected.contains(&item.name);
    Ok(suite.items.iter().filter(is_wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<Arguments> {
        Arguments::parse(&words.iter().map(|word| word.to_string()).collect::<Vec<_>>())
    }

    #[test]
    fn selects_items_by_name() {
        let names = |words: &[&str]| -> Vec<&str> {
            parse(words).expect("known").items.iter().map(|item| item.name).collect()
        };
        assert_eq!(names(&["failover", "--item", "minority"]), ["minority"]);
        assert_eq!(names(&["5", "--item", "6"]), ["idle-groups", "busy-groups"]);
        assert_eq!(names(&["failover", "--small"]).len(), failover::ITEMS.len());
    }

    #[test]
    fn rejects_unknown_items_and_suites() {
        assert!(parse(&["failover", "--item", "99"]).is_err());
        assert!(parse(&["99"]).is_err());
        assert!(parse(&["failover", "--big"]).is_err());
        assert!(parse(&[]).is_err());
    }
}
