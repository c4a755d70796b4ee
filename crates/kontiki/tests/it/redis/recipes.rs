//! The recipes of `docs/guide/recipes.md`, each through a failover.
//!
//! `tests/clients/recipes/run.py` starts the cluster, and runs the page's own code blocks.

use std::process::Command;

use kontiki_testkit::skip::{lacks_procfs, skipped};

use crate::support::libraries::{python, scripts_dir};
use crate::support::{kontiki, run};

#[test]
#[ignore = "nightly"]
fn nightly_recipes_survive_failovers() {
    if lacks_procfs() {
        return;
    }
    if run(Command::new("haproxy").arg("-v")).is_none() {
        return skipped("haproxy is not installed");
    }
    let Some(python) = python("client-recipes", "recipes/requirements.txt") else {
        return skipped("redis-py and grpcio cannot be installed");
    };
    let mut command = Command::new(python);
    command.arg(scripts_dir().join("recipes/run.py")).arg(kontiki());
    let (success, output) = run(&mut command).expect("an installed interpreter");
    assert!(success, "{output}");
    print!("{output}");
}
