//! Timeline rendering of a linearizability violation, using a deliberate stale read.

use anyhow::Result;

use crate::acceptance::runners::cargo_test::CargoTest;
use crate::acceptance::{Context, Measurements};

pub(super) fn run(context: &Context) -> Result<Measurements> {
    CargoTest { package: "kontiki-sim", name: "stale_read_matches_golden_file" }.run(context)
}
