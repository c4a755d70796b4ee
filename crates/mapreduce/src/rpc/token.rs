//! The tokens that protect a coordinator without a password from the other users of its host.
//!
//! A token serves as the password. That of a lasting coordinator is in an owner-only file, named by
//! its address, where the owner's commands and workers find it. The file outlives the coordinator, so
//! that workers survive a restart. The workers' token for each other is in a file of its own, since a
//! standby has another address. A temporary coordinator passes its token in the environment.

use std::io::{self, ErrorKind, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use kontiki_platform::random_token;
use tempfile::NamedTempFile;

use crate::rpc::access::Secret;

/// The directory of the token files, under the home directory.
const DIRECTORY: &str = ".kontiki/tokens";

/// The file of the token that workers present to each other.
const WORKERS_FILE: &str = "workers";

/// The variable with a temporary coordinator's URL and token, separated by a space.
const VARIABLE: &str = "KONTIKI_COORDINATOR_TOKEN";

/// The tokens with which the owner of a local coordinator authenticates.
pub(crate) struct LocalTokens {
    pub(crate) coordinator: Secret,
    pub(crate) workers: Secret,
}

/// Returns the tokens for the coordinator at `url`, if this user runs it without a password.
pub(crate) fn find(url: &str) -> Option<LocalTokens> {
    let inherited = env::var(VARIABLE).unwrap_or_default();
    if let Some((_, token)) = inherited.split_once(' ').filter(|(own, _)| *own == url) {
        return Some(LocalTokens { coordinator: Secret::new(token), workers: Secret::new(token) });
    }
    let directory = directory().ok().filter(|it| it.is_dir())?;
    let mut addresses = url.trim_end_matches('/').rsplit("://").next()?.to_socket_addrs().ok()?;
    let coordinator = addresses.find_map(|it| read(&directory.join(it.to_string())).ok())?;
    Some(LocalTokens { coordinator, workers: read(&directory.join(WORKERS_FILE)).ok()? })
}

/// Passes the token of the temporary coordinator at `url` to a worker process.
pub(crate) fn pass_to(worker: &mut Command, url: &str, token: &str) {
    worker.env(VARIABLE, format!("{url} {token}"));
}

/// Returns the token of a coordinator that is about to listen on `address`. For port 0, only
/// [`publish`] stores it.
///
/// # Errors
/// Fails if the user has no writable home directory.
pub fn prepare(address: SocketAddr) -> io::Result<Secret> {
    let directory = directory()?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    read_or_create(&directory, WORKERS_FILE)?;
    match address.port() {
        0 => Ok(Secret::new(random_token()?)),
        _ => read_or_create(&directory, &address.to_string()),
    }
}

/// Stores the token of the coordinator that listens on `address`, and returns the file's path.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn publish(address: SocketAddr, token: &Secret) -> io::Result<PathBuf> {
    let directory = directory()?;
    let path = directory.join(address.to_string());
    stage(&directory, token.as_bytes())?.persist(&path)?;
    Ok(path)
}

/// Removes the token of an earlier coordinator on `address`, if there is one.
pub fn withdraw(address: SocketAddr) {
    let _ = directory().and_then(|it| fs::remove_file(it.join(address.to_string())));
}

fn directory() -> io::Result<PathBuf> {
    let home = env::home_dir().ok_or_else(|| io::Error::other("there is no home directory"))?;
    Ok(home.join(DIRECTORY))
}

fn read(path: &Path) -> io::Result<Secret> {
    match fs::read(path)?.trim_ascii() {
        [] => Err(io::Error::other(format!("{} is empty", path.display()))),
        token => Ok(Secret::new(token)),
    }
}

/// Of several processes that create the file at once, all return the same token.
fn read_or_create(directory: &Path, name: &str) -> io::Result<Secret> {
    let path = directory.join(name);
    match stage(directory, random_token()?.as_bytes())?.persist_noclobber(&path) {
        Err(failure) if failure.error.kind() != ErrorKind::AlreadyExists => Err(failure.error),
        _ => read(&path),
    }
}

/// Writes a token to a temporary file, which has mode 0600.
fn stage(directory: &Path, token: &[u8]) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(&[token, b"\n"].concat())?;
    file.as_file().sync_all()?;
    Ok(file)
}
