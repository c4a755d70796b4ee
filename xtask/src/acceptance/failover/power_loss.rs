//! Power loss of whole nodes, on a simulated disk that drops unsynced writes.

use anyhow::Result;

use crate::acceptance::runners::cargo_test::CargoTest;
use crate::acceptance::{Context, Measurements};

pub(super) fn power_loss(context: &Context) -> Result<Measurements> {
    CargoTest { package: "kontiki-sim", name: "power_loss_loses_nothing_acknowledged" }.run(context)
}

pub(super) fn without_sync(context: &Context) -> Result<Measurements> {
    CargoTest { package: "kontiki-sim", name: "disabled_sync_loses_writes" }.run(context)
}
