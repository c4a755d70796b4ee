//! `kontiki export`: writes a running store as an RDB file, which Redis can load.

use std::io::Write;

use anyhow::{Context, Result};
use kontiki_node::export_views;
use kontiki_terminal::client_error;

use super::check_barrier;
use super::location::Location;
use crate::cli::ExportArgs;
use crate::commands::bulk::{connect, runtime};

pub(crate) fn run(args: &ExportArgs) -> Result<()> {
    let location = Location::for_output(&args.file, args.force)?;
    let context = || format!("cannot export to {location}");
    runtime()?.block_on(async {
        let client =
            connect(&args.address.connector()?, &["export", &location.to_string()]).await?;
        let mut output = location.create().with_context(context)?;
        let write = async |chunk: Vec<u8>| output.write_all(&chunk);
        let views = client.open_views().await.map_err(client_error).with_context(context)?;
        let keys = export_views(&views, write).await.with_context(context)?;
        output.finish().with_context(context)?;
        location.print_summary(&format!("{keys} keys"));
        check_barrier(&views)
    })
}
