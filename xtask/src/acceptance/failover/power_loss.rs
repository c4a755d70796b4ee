//! Power loss of whole nodes, on a simulated disk that drops unsynced writes.

use anyhow::Result;

use crate::acceptance::runners::cargo_test::CargoTest;
use crate::acceptance::{Context, Figures};

pub(super) fn power_loss(context: &Context) -> Result<Figures> {
    CargoTest { package: "kontiki-sim", name: "power_loss_loses_nothing_acknowledged" }.run(context)
}

pub(super) fn sync_taken_out(context: &Context) -> Result<Figures> {
    CargoTest { package: "kontiki-sim", name: "without_the_sync_power_loss_is_seen" }.run(context)
}
