//! Acceptance items backed by Cargo tests. A full run executes them in release mode; CI runs them
//! with the workspace tests.

use anyhow::{Result, ensure};
use std::time::Duration;

use super::discovery;
use crate::acceptance::{Context, Measurements};
use crate::program::Program;

/// A test, identified by package and name.
pub struct CargoTest {
    pub package: &'static str,
    pub name: &'static str,
}

const TIMEOUT: Duration = Duration::from_secs(18 * 60);

impl CargoTest {
    pub fn run(&self, context: &Context) -> Result<Measurements> {
        self.run_with(context, &[])
    }

    /// Like [`CargoTest::run`], with extra environment variables.
    pub fn run_with(
        &self,
        context: &Context,
        environment: &[(&str, &str)],
    ) -> Result<Measurements> {
        if context.small {
            return discovery::run(context, self.package, &[self.name]);
        }
        let mut cargo = Program::new("cargo");
        for (key, value) in environment {
            cargo = cargo.env(key, value);
        }
        let output = cargo
            .args(["test", "--release", "--locked", "-p", self.package, self.name])
            .current_dir(&context.root)
            .output_with_timeout(TIMEOUT)?;
        let count = count_passed(&output);
        ensure!(count > 0, "{} has no test {}", self.package, self.name);
        Ok(Measurements::from_iter([("tests".to_string(), count.into())]))
    }
}

/// Counts the passed tests in the output of `cargo test`.
pub fn count_passed(output: &str) -> usize {
    let results = output.lines().filter_map(|line| line.strip_prefix("test result: ok. "));
    let counts = results.filter_map(|rest| rest.split(' ').next()?.parse::<usize>().ok());
    counts.sum()
}

#[cfg(test)]
mod tests {
    use super::count_passed;

    #[test]
    fn counts_passed_tests() {
        let output = "test result: ok. 2 passed; 0 failed\ntest result: ok. 1 passed; 0 failed\n";
        assert_eq!(count_passed(output), 3);
    }
}
