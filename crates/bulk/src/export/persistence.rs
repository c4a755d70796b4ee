//! The replacement of a server's RDB file, from which a crash would otherwise bring back its old keys.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_resp::Reply;
use kontiki_terminal::progress::notice;

use crate::redis::connection::Connection;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until the server's keys are on its disk, if it keeps any there.
pub(super) async fn save(redis: &mut Connection) -> Result<()> {
    let info = redis.info("persistence").await?;
    if info.number("aof_enabled")? == 1 {
        return Ok(());
    }
    // A file that nobody expects would fill a cache with outdated keys at its next start.
    let has_file = ["rdb_saves", "rdb_last_load_keys_loaded", "rdb_last_load_keys_expired"]
        .iter()
        .any(|field| info.number(field).is_ok_and(|count| count > 0));
    if !has_file && redis.setting("save").await?.is_empty() {
        let address = &redis.address;
        notice(format_args!("warning: {address} has no persistence, so a restart loses its keys"));
        return Ok(());
    }
    // A save that is already running may lack the last writes.
    let mut has_started = false;
    loop {
        let info = redis.info("persistence").await?;
        if info.number("rdb_bgsave_in_progress")? == 0 {
            if has_started {
                ensure!(
                    info.get("rdb_last_bgsave_status") == Some("ok"),
                    "{} cannot save its keys\nhint: see its log",
                    redis.address
                );
                return Ok(());
            }
            match redis.try_run(&["BGSAVE"]).await? {
                Reply::Error(error) if error.ends_with(b"already in progress") => {}
                Reply::Error(error) => return Err(redis.rejection(b"BGSAVE", &error)),
                _ => has_started = true,
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Repeats [`save`] after further writes, if that has written a file.
pub(super) async fn save_again(redis: &mut Connection) -> Result<()> {
    let has_saved = redis.info("persistence").await?.number("rdb_saves").is_ok_and(|it| it > 0);
    if has_saved { save(redis).await } else { Ok(()) }
}
