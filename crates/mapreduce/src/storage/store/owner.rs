//! The owner key, which marks a prefix as the output of an unfinished job, for later jobs that would
//! write to it or read it.
//!
//! The prefix `run1` covers all keys of `run10`. A job that starts on `run10` cannot find the other's job
//! key, whose name is random, without reading everything under `r`. So that job also has a key with a fixed
//! name, whose value is its job key.
//!
//! A job creates its keys, then looks for the owner of a shorter prefix, and then checks that its own
//! is empty. Of two jobs with overlapping prefixes, at least one therefore sees the other.

use std::io;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Op, Version};

use super::{is_transient, to_io_error};

const SUFFIX: &[u8] = b"_mr-owner";

pub(super) fn key(prefix: &[u8]) -> Bytes {
    [prefix, SUFFIX].concat().into()
}

/// Fails if `key` is an owner key, a job key, or one of the fence keys and logs that are named after that.
pub(super) fn check_key(key: &[u8]) -> io::Result<()> {
    for position in memchr::memchr_iter(b'_', key) {
        let (prefix, name) = key.split_at(position);
        let token = name.strip_prefix(b"_mr-").and_then(|rest| rest.split_first_chunk::<16>());
        let is_job_key = token.is_some_and(|(token, rest)| {
            token.iter().all(u8::is_ascii_hexdigit) && matches!(rest, [] | [b'-' | b'{', ..])
        });
        if is_job_key || name == SUFFIX {
            return Err(unfinished(prefix));
        }
    }
    Ok(())
}

fn unfinished(prefix: &[u8]) -> io::Error {
    io::Error::other(format!(
        "the prefix {} belongs to an unfinished job\nhint: if that job was killed, delete the keys under \
         its prefix",
        String::from_utf8_lossy(prefix)
    ))
}

/// Fails if a job owns `prefix`, or a shorter one.
pub(super) async fn check_unowned(client: &Client, prefix: &[u8]) -> io::Result<()> {
    for prefix in (1..=prefix.len()).filter_map(|length| prefix.get(..length)) {
        match client.get(key(prefix)).await {
            Ok(Some(_)) => return Err(unfinished(prefix)),
            Err(error) if is_transient(&error) => return Err(to_io_error(&error)),
            // An ACL may confine the user to its own prefix.
            Ok(None) | Err(_) => {}
        }
    }
    Ok(())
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
    check_unowned(client, prefix.split_last().map_or(prefix, |(_, shorter)| shorter)).await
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
