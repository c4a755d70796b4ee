//! A scan of a running server with unprivileged commands: `SCAN`, `DUMP` and `PEXPIRETIME`.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_resp::Reply;

use super::connection::{Connection, bulk};

/// Maximum number of keys per pipeline, and the target size of their replies.
const PIPELINE_KEYS: usize = 256;
const PIPELINE_BYTES: usize = 8 << 20;
/// How often a key is read, if its deadline changes during each read.
const READS_MAX: usize = 8;

/// A key with its `DUMP` payload.
pub(crate) struct DumpedKey {
    pub(crate) database: u64,
    pub(crate) key: Bytes,
    pub(crate) payload: Bytes,
    /// The deadline, in milliseconds since the Unix epoch.
    pub(crate) expires_at: Option<u64>,
}

/// Visits the keys of `only_database`, or of all databases. Like `SCAN`, it may visit a key twice,
/// and miss one that is created meanwhile.
pub(crate) async fn keys(
    redis: &mut Connection,
    only_database: Option<u64>,
    mut visit: impl AsyncFnMut(DumpedKey) -> Result<()>,
) -> Result<()> {
    let databases = databases(redis, only_database).await?;
    // `DUMP` would otherwise mark every key as used, and so upset the order of eviction. Redis
    // before 7.2 rejects this.
    redis.try_run(&["CLIENT", "NO-TOUCH", "ON"]).await?;
    // Before Redis 7.0 there is only PTTL, which is off by the latency. A cluster node may redirect
    // the probe, but only if it knows the command.
    let has_deadlines = match redis.try_run(&["PEXPIRETIME", ""]).await? {
        Reply::Error(error) => {
            redis.ensure_permanent("PEXPIRETIME", &error)?;
            error.starts_with(b"MOVED")
        }
        _ => true,
    };
    for database in databases {
        redis.run(&["SELECT", &database.to_string()]).await?;
        let (mut cursor, mut depth) = ("0".to_owned(), 16);
        loop {
            let mut keys = next_page(redis, &mut cursor, &[]).await?.into_iter().peekable();
            while keys.peek().is_some() {
                let batch: Vec<Bytes> = keys.by_ref().take(depth).collect();
                let mut bytes = 0;
                for dumped in dump(redis, database, &batch, has_deadlines).await? {
                    bytes += dumped.payload.len();
                    visit(dumped).await?;
                }
                // Adapt the pipeline depth to the value size, at most doubling it.
                let fitting = batch.len() * PIPELINE_BYTES / bytes.max(1);
                depth = fitting.clamp(1, PIPELINE_KEYS.min(2 * depth));
            }

            if cursor == "0" {
                break;
            }
        }
    }
    Ok(())
}

/// Returns `only_database`, or all databases that have keys.
pub(crate) async fn databases(
    redis: &mut Connection,
    only_database: Option<u64>,
) -> Result<Vec<u64>> {
    if let Some(only) = only_database {
        return Ok(vec![only]);
    }
    let info = redis.info("keyspace").await?;
    Ok(info.fields().filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok()).collect())
}

/// Visits the names in the selected database that pass the `options` of `SCAN`.
pub(crate) async fn names(
    redis: &mut Connection,
    options: &[&str],
    mut visit: impl FnMut(Bytes) -> Result<()>,
) -> Result<()> {
    let mut cursor = "0".to_owned();
    loop {
        next_page(redis, &mut cursor, options).await?.into_iter().try_for_each(&mut visit)?;
        if cursor == "0" {
            return Ok(());
        }
    }
}

/// Returns the keys of one `SCAN` call, and advances its cursor.
async fn next_page(
    redis: &mut Connection,
    cursor: &mut String,
    options: &[&str],
) -> Result<Vec<Bytes>> {
    let page = redis.array(&[&["SCAN", cursor, "COUNT", "1000"], options].concat()).await?;
    let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else {
        bail!("{} sent a malformed reply to SCAN", redis.address);
    };
    *cursor = String::from_utf8_lossy(next).into_owned();
    Ok(keys.iter().filter_map(bulk).collect())
}

/// Fetches those of `keys` that still exist.
///
/// The deadline is read before and after the value, and the key again if they differ. A concurrent
/// write could otherwise give the old value its deadline. `MULTI` would need further permissions.
async fn dump(
    redis: &mut Connection,
    database: u64,
    keys: &[Bytes],
    has_deadlines: bool,
) -> Result<Vec<DumpedKey>> {
    let time = if has_deadlines { "PEXPIRETIME" } else { "PTTL" };
    let (mut unread, mut dumped, mut reads) = (keys.to_vec(), Vec::new(), 0);
    while !unread.is_empty() {
        reads += 1;
        let read = |key: &Bytes| [time, "DUMP", time].map(|name| vec![name.into(), key.clone()]);
        let start = Instant::now();
        let replies = redis.call(&unread.iter().flat_map(read).collect::<Vec<_>>()).await?;
        // A relative time shrinks while the pipeline runs.
        let (origin, drift) = match has_deadlines {
            true => (0, 0),
            false => (unix_ms(), start.elapsed().as_millis() as i64 + 1),
        };
        for (key, replies) in std::mem::take(&mut unread).into_iter().zip(replies.as_chunks().0) {
            // A time is -2 if the key does not exist, and -1 if it has no deadline.
            let (before, payload, after) = match replies {
                [_, Reply::Null, _] => continue,
                [Reply::Integer(before), Reply::Bulk(payload), Reply::Integer(after)] => {
                    (*before, payload.clone(), *after)
                }
                _ => bail!("{} sent a malformed reply to DUMP or {time}", redis.address),
            };
            let drift = if after >= 0 { drift } else { 0 };
            if !(after..=after.saturating_add(drift)).contains(&before) && reads < READS_MAX {
                unread.push(key);
            } else if after >= -1 {
                let expires_at = u64::try_from(after).ok().map(|time| origin + time.max(1));
                dumped.push(DumpedKey { database, key, payload, expires_at });
            }
        }
    }
    Ok(dumped)
}

/// Returns the code of the function libraries, which Redis before 7.0 lacks. Returns `None` if the
/// server may have some, but refuses to list them.
pub(crate) async fn libraries(redis: &mut Connection) -> Result<Option<Vec<Bytes>>> {
    let reply = redis.try_run(&["FUNCTION", "LIST", "WITHCODE"]).await?;
    if let Reply::Error(error) = &reply {
        redis.ensure_permanent("FUNCTION", error)?;
        // A renamed command looks like an unknown one, so only the count tells them apart.
        let is_hidden = match redis.info_if_available("memory").await?.number("number_of_libraries")
        {
            Ok(count) => count > 0,
            Err(_) => error.starts_with(b"NOPERM"),
        };
        return Ok((!is_hidden).then(Vec::new));
    }
    let Reply::Array(libraries) = reply else {
        bail!("{} sent a malformed reply to FUNCTION LIST", redis.address);
    };
    let code = |library: &Reply| {
        let Reply::Array(fields) = library else { return None };
        let name = Reply::Bulk("library_code".into());
        bulk(&fields.as_chunks::<2>().0.iter().find(|pair| pair[0] == name)?[1])
    };
    Ok(Some(libraries.iter().filter_map(code).collect()))
}

/// Returns the milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Returns the first line of a function library, which has its name.
pub(crate) fn library_title(code: &[u8]) -> &[u8] {
    code.split(|byte| *byte == b'\n').next().unwrap_or_default()
}
