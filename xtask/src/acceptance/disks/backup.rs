//! Backup during writes and slot migrations, restored into a directory and into a running cluster.

use anyhow::Result;

use crate::acceptance::runners::process_test;
use crate::acceptance::{Context, Measurements};

pub(super) fn run(context: &Context) -> Result<Measurements> {
    process_test::run(context, &["backup::backup_under_load"])
}
