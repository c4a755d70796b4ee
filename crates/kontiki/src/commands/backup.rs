//! `kontiki backup`, `export` and `recover-with-loss`.

use anyhow::{Result, bail};
use kontiki_bulk::backup;

use crate::cli::{BackupArgs, ExportArgs, SalvageArgs};

pub(crate) fn backup(args: &BackupArgs) -> Result<()> {
    backup::backup(&args.address.connector()?, &args.file, args.force)
}

pub(crate) fn export(args: &ExportArgs) -> Result<()> {
    backup::export(&args.address.connector()?, &args.file, args.force)
}

pub(crate) fn recover_with_loss(args: &SalvageArgs) -> Result<()> {
    if !args.accept_loss {
        bail!(
            "this discards every write that only the lost nodes have, including acknowledged \
             ones\nhint: if any lost data directory can be recovered, start its node instead, \
             and nothing is lost. Otherwise, confirm with \
             --i-accept-that-acknowledged-writes-may-be-lost"
        );
    }
    backup::recover_with_loss(&args.from, &args.file)
}
