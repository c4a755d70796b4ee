//! The `operation` suite: file descriptor exhaustion, file I/O errors, random pipelines, extreme
//! requests, three hosts with TLS, and upgrades. `cargo test` runs the small form of each.

use anyhow::{Result, ensure};

use super::runners::process_test;
use super::{Context, Item, Measurements, minutes};
use crate::program::Program;

pub static ITEMS: [Item; 6] = [
    Item {
        name: "descriptors",
        title: "300 groups, few descriptors and 1,100 idle connections at every port: nothing lost",
        timeout: minutes(50),
        run: |context| process_test::run(context, &["descriptors::"]),
    },
    Item {
        name: "files",
        title: "each error at each kind of file call: state is discarded only on proven corruption",
        timeout: minutes(50),
        run: |context| process_test::run(context, &["file_errors::"]),
    },
    Item {
        name: "pipelines",
        title: "10,000 random pipelines of stock clients get the replies of redis-server",
        timeout: minutes(50),
        run: |context| process_test::run(context, &["pipelines::"]),
    },
    Item {
        name: "fuzz",
        title: "200,000 extreme requests: no node exits, no client stalls, no user exceeds its rights",
        timeout: minutes(50),
        run: |context| process_test::run(context, &["fuzz::"]),
    },
    Item {
        name: "hosts",
        title: "three hosts with TLS: commands, membership changes, certificate and secret rotation",
        timeout: minutes(50),
        run: |context| process_test::run(context, &["hosts::"]),
    },
    Item {
        name: "upgrade",
        title: "a released cluster is upgraded node by node under load without an error",
        timeout: minutes(50),
        run: upgrade,
    },
];

fn upgrade(context: &Context) -> Result<Measurements> {
    let built = Program::new("cargo").args(["xtask", "released"]).current_dir(&context.root);
    ensure!(built.succeeds()?, "the released version cannot be built");
    process_test::run(context, &["upgrade::"])
}
