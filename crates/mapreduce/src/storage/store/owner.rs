//! The owner key, which keeps later jobs out of the prefix of a running one.
//!
//! A failed job deletes every key under its prefix, and the prefix `run1` covers all keys of `run10`. A
//! job that starts on `run10` cannot find the other's job key, whose name is random, without reading
//! everything under `r`. So that job also has a key with a fixed name, whose value is its job key.
//!
//! A job creates its keys, then looks for the owner of a shorter prefix, and then checks that its own
//! is empty. Of two jobs with overlapping prefixes, at least one therefore sees the other.

use std::io;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Op, Version};

use super::{is_transient, to_io_error};

pub(super) fn key(prefix: &[u8]) -> Bytes {
    [prefix, b"_mr-owner"].concat().into()
}

/// Records `job_key` as the owner of `prefix`, unless it has one.
///
/// # Errors
/// Fails if another job owns a shorter prefix.
pub(super) async fn claim(client: &Client, prefix: &[u8], job_key: &[u8]) -> io::Result<()> {
    match client.put_if_version(key(prefix), job_key, Version::ABSENT).await {
        Ok(_) | Err(kontiki_client::Error::VersionMismatch { .. }) => {}
        Err(error) => return Err(to_io_error(&error)),
    }
    for shorter in (1..prefix.len()).filter_map(|length| prefix.get(..length)) {
        match client.get(key(shorter)).await {
            Ok(Some(_)) => {
                let shorter = String::from_utf8_lossy(shorter);
                return Err(io::Error::other(format!(
                    "its keys are under the prefix {shorter}, which belongs to an unfinished job\n\
                     hint: choose another prefix; if that job was killed, delete the keys under its own"
                )));
            }
            Err(error) if is_transient(&error) => return Err(to_io_error(&error)),
            // An ACL may confine the user to its own prefix.
            Ok(None) | Err(_) => {}
        }
    }
    Ok(())
}

/// Deletes the owner key of `prefix`, if it names `job_key`.
pub(super) async fn release(client: &Client, prefix: &[u8], job_key: &[u8]) -> io::Result<()> {
    let key = key(prefix);
    let owner = client.get(&key).await.map_err(|error| to_io_error(&error))?;
    let Some(owner) = owner.filter(|owner| owner.value == job_key) else { return Ok(()) };
    let unchanged = Compare::version(&key, owner.version);
    let result = client.transaction([unchanged], [Op::Delete { key }]).await;
    result.map(drop).map_err(|error| to_io_error(&error))
}
