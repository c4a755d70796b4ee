//! Recovery of a loaded cluster after SIGKILL. `bench/restart.py` measures its duration.

use anyhow::{Result, ensure};
use kontiki_testkit::resp::Reply;

use crate::acceptance::dataset::{Dataset, fill, key, value};
use crate::acceptance::{Context, Measurements, free_base_port};

#[test]
#[ignore = "slow"]
fn killed_cluster_restarts_with_its_data() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let data = Dataset { keys: context.scaled(200_000, 50_000), value_bytes: 1024 };
    let base = free_base_port()?;
    let mut cluster = context.cluster_at(base, &["--groups", "3"], &[])?;
    fill(&cluster.resp_addresses(), data)?;
    for node in 0..2 {
        cluster.kill_all();
        cluster = context.cluster_at(base, &[], &[])?;
        let mut client = cluster.connect(node)?;
        // Start with the last write, which a node that is still replaying its log would lack.
        for number in (0..data.keys).rev().step_by(data.keys as usize / 1000) {
            let reply = client.call(&["GET", &key(number)])?;
            ensure!(reply == Reply::Bulk(value(number, data.value_bytes)), "key {number} is wrong");
        }
    }
    cluster.kill_all();
    Ok(Measurements::new())
}
