//! The `operation` suite: file descriptor exhaustion, file I/O errors, random pipelines, extreme
//! requests, three hosts with TLS, and upgrades. `cargo test` runs the small form of each.

use anyhow::{Result, ensure};

use super::runners::process_test;
use super::{Context, Figures, Item, minutes};
use crate::program::Program;

pub static ITEMS: [Item; 6] = [
    Item {
        name: "descriptors",
        title: "300 groups, few descriptors and 1,100 idle connections at every port: nothing lost",
        limit: minutes(50),
        run: |context| process_test::run(context, &["descriptors::"]),
    },
    Item {
        name: "files",
        title: "each error at each kind of file call: a state is discarded for proven damage alone",
        limit: minutes(50),
        run: |context| process_test::run(context, &["file_errors::"]),
    },
    Item {
        name: "pipelines",
        title: "10,000 random pipelines of stock clients get the replies of redis-server",
        limit: minutes(50),
        run: |context| process_test::run(context, &["pipelines::"]),
    },
    Item {
        name: "fuzz",
        title: "200,000 extreme requests: no node exits, no client stalls, no user exceeds its rights",
        limit: minutes(50),
        run: |context| process_test::run(context, &["fuzz::"]),
    },
    Item {
        name: "hosts",
        title: "three hosts with TLS: commands, replicas, a certificate and a secret changed",
        limit: minutes(50),
        run: |context| process_test::run(context, &["hosts::"]),
    },
    Item {
        name: "upgrade",
        title: "a released cluster is upgraded node by node under load without an error",
        limit: minutes(50),
        run: upgrade,
    },
];

fn upgrade(context: &Context) -> Result<Figures> {
    let built = Program::new("cargo").args(["xtask", "released"]).in_directory(&context.root);
    ensure!(built.passes()?, "the released version cannot be built");
    process_test::run(context, &["upgrade::"])
}
