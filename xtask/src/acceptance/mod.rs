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
type Figures = Map<String, Value>;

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
    limit: Duration,
    run: fn(&Context) -> Result<Figures>,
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
    fn amount<T>(&self, full: T, small: T) -> T {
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
fn needs(programs: &[&str]) -> Result<()> {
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
    let wanted = Wanted::parse(arguments)?;
    let target = crate::target_directory(root);
    let folder = target.join("acceptance");
    std::fs::create_dir_all(&folder)?;
    program::list_groups_in(folder.join("running"));
    // A small run reuses the artifacts of `cargo test --workspace`.
    let (build, built): (&[&str], _) = match wanted.small {
        true => (&["test", "--workspace", "--no-run", "--quiet"], "debug"),
        false => (&["build", "--release"], "release"),
    };
    if !Program::new("cargo").args(build).args(["--locked"]).in_directory(root).passes()? {
        bail!("the binary does not build");
    }
    let file = match wanted.small {
        true => folder.join(format!("{}-small.json", wanted.suite.name)),
        false => root.join(format!("bench/results/{}.json", wanted.suite.name)),
    };
    let order = wanted.suite.items.iter().map(|item| item.name).collect();
    let mut report = Report::open(root, &file, wanted.suite.name, order, wanted.small)?;
    let mut well = true;
    for item in &wanted.items {
        let context = Context {
            root: root.to_path_buf(),
            binary: target.join(built).join("kontiki"),
            scratch: folder.join(format!("item-{}", item.name)),
            small: wanted.small,
        };
        println!("acceptance: {} {}", item.name, item.title);
        let entry = try_item(item, context, &report)?;
        println!("{entry}");
        well &= entry.outcome != Outcome::Failed;
        report.put(entry);
        report.write(&file)?;
    }
    println!("acceptance: {}", file.display());
    Ok(well)
}

/// Runs an item on its own thread, which is abandoned on timeout.
fn try_item(item: &Item, context: Context, report: &Report) -> Result<Entry> {
    let scratch = context.scratch.clone();
    if scratch.exists() {
        std::fs::remove_dir_all(&scratch).with_context(|| scratch.display().to_string())?;
    }
    std::fs::create_dir_all(&scratch)?;
    let started = Instant::now();
    let (sender, receiver) = channel();
    let work = item.run;
    std::thread::spawn(move || sender.send(work(&context)));
    let result = match receiver.recv_timeout(item.limit) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => {
            program::end_all_groups();
            Err(anyhow!("took longer than {} s", item.limit.as_secs()))
        }
        Err(RecvTimeoutError::Disconnected) => Err(anyhow!("panicked, see above")),
    };
    let (outcome, figures, reason) = match result {
        Ok(figures) => (Outcome::Passed, figures, None),
        Err(error) => match error.downcast_ref::<Skip>() {
            Some(skip) if std::env::var_os("CI").is_none() => {
                (Outcome::Skipped, Figures::new(), Some(skip.to_string()))
            }
            _ => (Outcome::Failed, Figures::new(), Some(format!("{error:#}"))),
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
        figures,
        reason,
    })
}

/// The parsed command line.
struct Wanted {
    suite: &'static Suite,
    items: Vec<&'static Item>,
    small: bool,
}

impl Wanted {
    fn parse(arguments: &[String]) -> Result<Wanted> {
        let known = || suites().collect::<Vec<_>>().join(", ");
        let Some((said, rest)) = arguments.split_first() else {
            bail!("which suite?\nhint: there are {}", known());
        };
        let named = aliases::suite(said);
        let Some(suite) = SUITES.iter().find(|suite| suite.name == named) else {
            bail!("no acceptance run `{said}`\nhint: there are {}", known());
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
        Ok(Wanted { suite, items: choose(suite, &names)?, small })
    }
}

/// Returns the named items, or all items if `names` is empty.
fn choose(suite: &'static Suite, names: &[String]) -> Result<Vec<&'static Item>> {
    let mut wanted: Vec<&str> = Vec::new();
    for name in names {
        let by_number = aliases::items(suite.name, name);
        if by_number.is_empty() && suite.items.iter().all(|item| item.name != name) {
            let known: Vec<&str> = suite.items.iter().map(|item| item.name).collect();
            bail!("no item `{name}`\nhint: the items are {}", known.join(", "));
        }
        wanted.push(name);
        wanted.extend(by_number);
    }
    let is_wanted = |item: &&Item| names.is_empty() || wanted.contains(&item.name);
    Ok(suite.items.iter().filter(is_wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<Wanted> {
        Wanted::parse(&words.iter().map(|word| word.to_string()).collect::<Vec<_>>())
    }

    #[test]
    fn items_are_chosen_by_name() {
        let names = |words: &[&str]| -> Vec<&str> {
            parse(words).expect("known").items.iter().map(|item| item.name).collect()
        };
        assert_eq!(names(&["failover", "--item", "minority"]), ["minority"]);
        assert_eq!(names(&["5", "--item", "6"]), ["idle-groups", "busy-groups"]);
        assert_eq!(names(&["failover", "--small"]).len(), failover::ITEMS.len());
    }

    #[test]
    fn unknown_items_and_suites_are_refused() {
        assert!(parse(&["failover", "--item", "99"]).is_err());
        assert!(parse(&["99"]).is_err());
        assert!(parse(&["failover", "--big"]).is_err());
        assert!(parse(&[]).is_err());
    }
}
