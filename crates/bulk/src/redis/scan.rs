//! A scan of a running server with unprivileged commands: `SCAN`, `DUMP` and `PEXPIRETIME`.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_terminal::progress::notice;

use super::connection::{Connection, bulk};

/// Maximum number of keys per pipeline, and the target size of their replies.
const PIPELINE_KEYS: usize = 256;
const PIPELINE_BYTES: usize = 8 << 20;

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
        Reply::Error(error) => error.starts_with(b"MOVED"),
        _ => true,
    };
    for database in databases {
        redis.run(&["SELECT", &database.to_string()]).await?;
        let (mut cursor, mut depth) = ("0".to_owned(), 16);
        loop {
            let mut keys = next_page(redis, &mut cursor).await?.into_iter().peekable();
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

/// Returns the keys of one `SCAN` call, and advances its cursor.
pub(crate) async fn next_page(redis: &mut Connection, cursor: &mut String) -> Result<Vec<Bytes>> {
    let page = redis.array(&["SCAN", cursor, "COUNT", "1000"]).await?;
    let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else {
        bail!("{} sent a malformed reply to SCAN", redis.address);
    };
    *cursor = String::from_utf8_lossy(next).into_owned();
    Ok(keys.iter().filter_map(bulk).collect())
}

/// Fetches those of `keys` that still exist.
async fn dump(
    redis: &mut Connection,
    database: u64,
    keys: &[Bytes],
    has_deadlines: bool,
) -> Result<Vec<DumpedKey>> {
    let names = ["DUMP", if has_deadlines { "PEXPIRETIME" } else { "PTTL" }];
    let commands = keys.iter().flat_map(|key| names.map(|name| vec![name.into(), key.clone()]));
    let replies = redis.call(&commands.collect::<Vec<_>>()).await?;
    let origin = if has_deadlines { 0 } else { unix_ms() };
    let dumped = keys.iter().zip(replies.as_chunks::<2>().0).filter_map(|(key, replies)| {
        // The time is -2 if the key was deleted after DUMP, and -1 if it has no expiry.
        let [Reply::Bulk(payload), Reply::Integer(time @ -1..)] = replies else { return None };
        let expires_at = u64::try_from(*time).ok().map(|time| origin + time.max(1));
        Some(DumpedKey { database, key: key.clone(), payload: payload.clone(), expires_at })
    });
    Ok(dumped.collect())
}

/// Returns the code of the function libraries, or none if the server rejects `FUNCTION LIST`, as
/// Redis before 7.0 does.
pub(crate) async fn libraries(redis: &mut Connection) -> Result<Vec<Bytes>> {
    let reply = redis.try_run(&["FUNCTION", "LIST", "WITHCODE"]).await?;
    if matches!(&reply, Reply::Error(error) if error.starts_with(b"NOPERM")) {
        notice(format_args!(
            "warning: ignoring any function libraries: FUNCTION LIST is forbidden"
        ));
    }
    let Reply::Array(libraries) = reply else { return Ok(Vec::new()) };
    let code = |library: &Reply| {
        let Reply::Array(fields) = library else { return None };
        let name = Reply::Bulk("library_code".into());
        bulk(&fields.as_chunks::<2>().0.iter().find(|pair| pair[0] == name)?[1])
    };
    Ok(libraries.iter().filter_map(code).collect())
}

/// Returns the milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Returns the first line of a function library, which has its name.
pub(crate) fn library_title(code: &[u8]) -> &[u8] {
    code.split(|byte| *byte == b'\n').next().unwrap_or_default()
}
