//! Acceptance runs: the full form of selected tests, against the release binary, with a report of
//! their measurements.
//!
//! The tests themselves are ordinary Cargo tests, mostly in `crates/kontiki/tests/it`.
//! `bench/acceptance.toml` adds larger sizes, benchmark scripts and goals.

mod benchmarks;
mod machine;
mod output;
mod report;
mod suites;

use anyhow::{Result, bail, ensure};
use kontiki_testkit::program::Program;
use std::path::Path;
use std::time::{Duration, Instant};

use benchmarks::Benchmark;
use output::Measurements;
use report::{Entry, Outcome, Report};
use suites::{Item, SUITES, Suite};

/// The time for compiling, on top of an item's own timeout.
const BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Runs `cargo xtask acceptance SUITE [--item ITEM]... [--small]`.
pub fn run(root: &Path, arguments: &[String]) -> Result<bool> {
    let Arguments { suite, items, small } = Arguments::parse(arguments)?;
    let mut benchmarks = benchmarks::read(root)?.remove(suite.name).unwrap_or_default();
    let target = crate::target_directory(root);
    let build = Program::new("cargo").args(["build", "--release", "--locked"]).current_dir(root);
    ensure!(build.succeeds()?, "the binary does not build");
    if suite.name == "operation" {
        ensure!(crate::released::build(root, &[])?, "the previous release does not build");
    }
    let file = match small {
        true => target.join(format!("acceptance/{}-small.json", suite.name)),
        false => root.join(format!("bench/results/{}.json", suite.name)),
    };
    let order = suite.items.iter().map(|item| item.name).collect();
    let mut report = Report::open(root, &file, suite.name, order, small)?;
    let mut all_passed = true;
    for item in items {
        println!("acceptance: {} {}", item.name, item.title);
        let benchmark = benchmarks.remove(item.name).unwrap_or_default();
        let started = Instant::now();
        let (outcome, measurements, reason) = match run_item(root, item, &benchmark, small) {
            Ok((measurements, None)) if measurements.contains_key("missed_goals") => {
                (Outcome::Missed, measurements, None)
            }
            Ok((measurements, None)) => (Outcome::Passed, measurements, None),
            Ok((measurements, skip)) => (Outcome::Skipped, measurements, skip),
            Err(error) => (Outcome::Failed, Measurements::new(), Some(format!("{error:#}"))),
        };
        let entry = Entry {
            item: item.name.to_string(),
            title: item.title.to_string(),
            outcome,
            seconds: (started.elapsed().as_secs_f64() * 10.0).round() / 10.0,
            commit: report.commit().to_string(),
            date: machine::date()?,
            machine: report.machine().clone(),
            measurements,
            reason,
        };
        println!("{entry}");
        all_passed &= outcome != Outcome::Failed;
        report.upsert(entry);
        report.write(&file)?;
    }
    println!("acceptance: {}", file.display());
    Ok(all_passed)
}

/// Runs an item's tests one at a time, and then its script. Returns their measurements, and the
/// reason if one was skipped.
fn run_item(
    root: &Path,
    item: &Item,
    benchmark: &Benchmark,
    small: bool,
) -> Result<(Measurements, Option<String>)> {
    let target = crate::target_directory(root);
    let (mut measurements, mut skip) = (Measurements::new(), None);
    for &(package, filter) in item.tests {
        // Process tests spend their time in the binary, and other tests in their own. Selecting a
        // test target would leave out the examples, which process tests run.
        let build: &[&str] = match package {
            "kontiki" => &[],
            "kontiki-sim" => &["--release", "--features", "plants"],
            _ => &["--release"],
        };
        let tests = Program::new("cargo")
            .args(["test", "--locked", "-p", package])
            .args(build)
            .args(["--", filter, "--include-ignored", "--nocapture", "--test-threads", "1"])
            .current_dir(root)
            .env("KONTIKI_ACCEPTANCE", if small { "small" } else { "full" })
            .env("KONTIKI_BINARY", target.join("release/kontiki"));
        let tests =
            if small { tests.env("SEEDS_SECONDS", "0") } else { benchmark.with_sizes(tests) };
        let finished = tests.run_with_timeout(BUILD_TIMEOUT + item.timeout)?;
        ensure!(finished.success, "{}{}", finished.stdout, finished.stderr);
        ensure!(output::count_passed(&finished.stdout) > 0, "{package} has no test {filter}");
        measurements.extend(output::measurements(&finished.stdout));
        skip = skip.or(output::skip_reason(&finished.stderr));
    }
    if let Some(script) = &benchmark.script {
        match script.missing_program() {
            Some(program) => skip = Some(format!("{program} is not installed")),
            None => measurements.extend(script.run(root, small, BUILD_TIMEOUT + item.timeout)?),
        }
    }
    if !small && skip.is_none() {
        let missed = benchmark.missed_goals(&measurements)?;
        if !missed.is_empty() {
            measurements.insert("missed_goals".to_owned(), missed.into());
        }
    }
    Ok((measurements, skip))
}

/// The parsed command line.
struct Arguments {
    suite: &'static Suite,
    items: Vec<&'static Item>,
    small: bool,
}

impl Arguments {
    fn parse(arguments: &[String]) -> Result<Arguments> {
        let known = || SUITES.iter().map(|suite| suite.name).collect::<Vec<_>>().join(", ");
        let Some((suite_argument, rest)) = arguments.split_first() else {
            bail!("which suite?\nhint: there are {}", known());
        };
        let Some(suite) = SUITES.iter().find(|suite| suite.name == suite_argument) else {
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
    let known: Vec<&str> = suite.items.iter().map(|item| item.name).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        bail!("no item `{name}`\nhint: the items are {}", known.join(", "));
    }
    let is_wanted = |item: &&Item| names.is_empty() || names.iter().any(|name| name == item.name);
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
        assert_eq!(names(&["failover", "--small"]).len(), SUITES[0].items.len());
    }

    #[test]
    fn every_item_names_existing_tests() {
        let tree = crate::tree::Tree::read(&crate::root()).expect("the sources");
        for (package, filter) in SUITES.iter().flat_map(|it| it.items).flat_map(|it| it.tests) {
            let dir = format!("crates/{}/", package.trim_start_matches("kontiki-"));
            let has_test = |(path, text): (&str, &str)| {
                let module = path.trim_end_matches(".rs").replace('/', "::");
                let names = text.split("#[test]").skip(1).filter_map(|it| it.split("fn ").nth(1));
                let mut names = names.filter_map(|rest| rest.split('(').next());
                path.starts_with(&dir) && names.any(|it| format!("{module}::{it}").contains(filter))
            };
            assert!(tree.rust().any(has_test), "{package} has no test {filter}");
        }
    }

    #[test]
    fn rejects_unknown_items_and_suites() {
        assert!(parse(&["failover", "--item", "99"]).is_err());
        assert!(parse(&["99"]).is_err());
        assert!(parse(&["failover", "--big"]).is_err());
        assert!(parse(&[]).is_err());
    }
}
