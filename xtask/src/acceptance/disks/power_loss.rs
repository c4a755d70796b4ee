//! Repeated cluster-wide power loss: on whole nodes with simulated disks, and on a replica that
//! uses the production storage engine, by altering its files.

use anyhow::Result;

use crate::acceptance::runners::cargo_test::CargoTest;
use crate::acceptance::{Context, Measurements};

/// Number of whole-node power losses in a full run.
const ROUNDS: &str = "500";

pub(super) fn run(context: &Context) -> Result<Measurements> {
    let nodes = CargoTest { package: "kontiki-sim", name: "power_loss_loses_nothing_acknowledged" };
    let engine = CargoTest { package: "kontiki-storage", name: "lsm_engine_survives_power_loss" };
    let nodes = nodes.run_with(context, &[("KONTIKI_ROUNDS", ROUNDS)])?;
    let engine = engine.run(context)?;
    Ok(Measurements::from_iter([
        ("whole_nodes".to_string(), nodes.into()),
        ("real_engine".to_string(), engine.into()),
    ]))
}
