//! The versioned job name, by which workers decline the jobs of other programs and builds.

use std::fs::File;
use std::{env, io};

use super::Fallible;

/// Returns the file name of this program.
pub(super) fn program_name() -> String {
    let program = env::current_exe().unwrap_or_default();
    program.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns `PROGRAM@VERSION`. The default version is the executable's checksum, so call this at
/// startup: a later build replaces the file under the running process.
pub(super) fn job_name(version: Option<&str>) -> Fallible<String> {
    let version = match version {
        Some(version) => version.to_owned(),
        None => executable_checksum().map_err(|error| {
            format!("cannot read this program's executable: {error}\nhint: set --job-version")
        })?,
    };
    Ok(format!("{}@{version}", program_name()))
}

fn executable_checksum() -> io::Result<String> {
    let mut reader = crc32c::Crc32cReader::new(File::open(env::current_exe()?)?);
    io::copy(&mut reader, &mut io::sink())?;
    Ok(format!("{:08x}", reader.crc32c()))
}
