//! `kontiki export`: writes a running store as an RDB file, which Redis can load.

use std::io::Write;

use anyhow::{Context, Result};
use kontiki_node::export_rdb;

use super::location::Location;
use super::warn_unless_atomic;
use crate::cli::ExportArgs;
use crate::commands::bulk::{connect, runtime};

pub(crate) fn run(args: &ExportArgs) -> Result<()> {
    let location = Location::for_output(&args.file, args.force)?;
    let context = || format!("cannot export to {location}");
    let summary = runtime()?.block_on(async {
        let client =
            connect(&args.address.connector()?, &["export", &location.to_string()]).await?;
        let mut output = location.create().with_context(context)?;
        let write = async |chunk: Vec<u8>| output.write_all(&chunk);
        let summary = export_rdb(&client, write).await.with_context(context)?;
        output.finish().with_context(context)?;
        anyhow::Ok(summary)
    })?;
    warn_unless_atomic(summary.is_atomic);
    location.print_summary(&format!("{} keys", summary.keys));
    Ok(())
}
