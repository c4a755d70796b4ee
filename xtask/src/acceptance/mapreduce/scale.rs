//! Scheduler scalability with 10,000 map and 10,000 reduce tasks.

use anyhow::Result;

use crate::acceptance::runners::cargo_test::CargoTest;
use crate::acceptance::{Context, Measurements};

pub(super) fn run(context: &Context) -> Result<Measurements> {
    CargoTest { package: "kontiki-schedule", name: "large_job_stays_within_memory" }.run(context)
}
