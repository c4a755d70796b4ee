//! A session store in a database of its own, which renews deadlines and is flushed now and then.
//!
//! No key is reused, so a renewed key must exist until the next flush, and never afterwards.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kontiki_resp::Reply;
use kontiki_sim::history::Request;
use kontiki_sim::random::Random;

use super::connection::{ClientContext, Connection};
use super::load::Role;

pub(super) const DATABASE: &str = "2";

const ROLE: Role = Role::Traffic { kind: 100, permille: 750 };
const FLUSH_PERMILLE: u64 = 3;
const PAUSE: Duration = Duration::from_millis(10);

/// The time for which an unanswered flush may still take effect.
const RETRY_WINDOW: Duration = Duration::from_secs(60);

struct Sessions {
    random: Random,
    created: u64,
    renewed: Vec<String>,
    flushed: Vec<String>,
    /// The time of the last flush with an unknown outcome.
    in_doubt_since: Option<Instant>,
}

/// Runs the client until it is stopped. Returns the number of keys checked.
pub(super) async fn run_client(context: ClientContext, mut random: Random) -> Result<u64> {
    let (renewed, flushed, mut checked) = (Vec::new(), Vec::new(), 0);
    let mut sessions =
        Sessions { random: random.fork(), created: 0, renewed, flushed, in_doubt_since: None };
    while let Some(mut connection) = context.connect(&mut random).await {
        if connection.command(&["SELECT", DATABASE]).await.is_err() {
            continue;
        }
        while context.await_turn(ROLE).await && !random.chance(10) {
            tokio::time::sleep(PAUSE).await;
            if sessions.write(&mut connection).await.is_err() {
                break;
            }
            let Some((key, exists)) = sessions.sample() else { continue };
            let Ok(reply) = connection.command(&["EXISTS", key]).await else { break };
            let fault = if exists { "is lost after its renewal" } else { "survives FLUSHDB" };
            ensure!(reply == Reply::Integer(exists.into()), "{key} of database {DATABASE} {fault}");
            checked += 1;
        }
    }
    Ok(checked)
}

impl Sessions {
    /// Creates and renews a session, or flushes all. Fails if the outcome is unknown.
    async fn write(&mut self, connection: &mut Connection) -> Result<()> {
        if self.random.chance(FLUSH_PERMILLE) {
            let renewed = std::mem::take(&mut self.renewed);
            connection
                .command(&["FLUSHDB"])
                .await
                .inspect_err(|_| self.in_doubt_since = Some(Instant::now()))?;
            self.flushed = renewed;
            return Ok(());
        }
        self.in_doubt_since.take_if(|since| since.elapsed() > RETRY_WINDOW);
        self.created += 1;
        let key = format!("session:{{{}}}:{}", self.random.below(64), self.created);
        let requests = [
            Request::command(&["SET", &key, "v", "PX", "500"]),
            Request::command(&["EXPIRE", &key, "604800"]),
        ];
        if connection.pipeline(&requests).await?[1] == Reply::Integer(1) {
            // A key from a time of doubt may be flushed at any moment.
            self.renewed.extend(self.in_doubt_since.is_none().then_some(key));
        }
        Ok(())
    }

    /// Returns a random key, and whether it must exist.
    fn sample(&mut self) -> Option<(&str, bool)> {
        let exists = self.random.chance(500);
        let keys = if exists { &self.renewed } else { &self.flushed };
        Some((keys.get(self.random.below(keys.len().max(1) as u64) as usize)?, exists))
    }
}
