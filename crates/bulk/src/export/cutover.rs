//! `kontiki export --cutover`: moves the writes from the store to a Redis or Valkey server.
//!
//! 1. Demote the server, if an import's cutover has not, and mirror the store into it. It rejects
//!    [all other writers](super::destination) meanwhile.
//! 2. Make the store read-only ([`ExportPhase::Exporting`]).
//! 3. Write the keys that have changed since step 1, compare all keys, and have the server save them.
//! 4. Record that the server has them ([`ExportPhase::Verified`]). Until here, a failure opens the
//!    store again. From here on, the server may have newer writes, so nothing is undone or copied again.
//! 5. Promote the server, load the function libraries, and save its configuration.
//! 6. Move the clients of its Sentinels, and then those of the store ([`ExportPhase::Exported`]).
//! 7. Have the server save the libraries.
//!
//! All requests to the server share one connection, which a later cutover closes before it reads either
//! side's state. That fences this process, and its delayed requests.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use kontiki_client::{Client, ImportError, ImportState};
use kontiki_commands::command::import::ExportPhase;
use kontiki_resp::Reply;
use kontiki_terminal::progress::notice;
use kontiki_terminal::{Connector, client_error};
use kontiki_types::ClusterVersion;

use super::copy::{Copier, check_server};
use super::destination::Destination;
use super::phase::Successor;
use super::writer::RedisWriter;
use super::{clients, persistence};
use crate::contents;
use crate::loader::retry_import_step;
use crate::redis::connection::{Connection, Info, NO_PRIMARY, SERVE_STALE_DATA, words};
use crate::redis::sentinel::{Redirection, Sentinels, count_monitors, store_run_id};
use crate::redis::source::Source;

const DEMOTE: [&str; 3] = ["REPLICAOF", NO_PRIMARY[0], NO_PRIMARY[1]];
const PROMOTE: [&str; 3] = ["REPLICAOF", "NO", "ONE"];
const CLOSE_OTHERS: [&str; 4] = ["CLIENT", "KILL", "TYPE", "normal"];

pub(super) struct Cutover<'a> {
    pub(super) connector: &'a Connector,
    pub(super) client: &'a Client,
    /// The pinned server.
    pub(super) target: &'a Source,
    pub(super) sentinels: &'a Sentinels,
    pub(super) spool_dir: &'a Path,
    /// Whether the keys of a server that takes writes may be replaced.
    pub(super) may_replace: bool,
    pub(super) allow_partial: bool,
}

/// A store and a server with equal keys.
struct Copied {
    /// The store's state, in [`ExportPhase::Verified`].
    state: ImportState,
    writer: RedisWriter,
    libraries: Vec<Bytes>,
    /// When the store became read-only, if this process did that.
    read_only_since: Option<Instant>,
}

impl Cutover<'_> {
    pub(super) async fn run(&self) -> Result<()> {
        let (client, target) = (self.client, self.target);
        let (redis, info) = self.connect().await?;
        let state = client.import_state().await.map_err(client_error)?;
        let phase = state.as_ref().map(|state| self.phase_of(state)).transpose()?;
        let successor = Successor {
            url: target.to_string(),
            address: self.sentinels.announce.as_deref().unwrap_or(target.address()).to_owned(),
            run_id: info.get("run_id").context("the server's INFO lacks run_id")?.to_owned(),
        };
        let cluster = client.cluster_status().await.map_err(client_error)?.cluster_id;
        let redirection = Redirection {
            sentinels: &self.sentinels.servers,
            old_run_id: store_run_id(cluster),
            new_run_id: successor.run_id.clone(),
            address: successor.address.clone(),
            credentials: target.credentials().to_vec(),
        };

        if let Some(address) = &self.sentinels.announce {
            clients::check_address(target, address, &successor.run_id).await?;
        }

        let Copied { state, mut writer, libraries, read_only_since } = match state {
            Some(state) if phase == Some(ExportPhase::Exported) => {
                return self.redirect_again(&info, &state, &successor, &redirection).await;
            }
            Some(state)
                if phase == Some(ExportPhase::Verified) && successor.has_run_since(&state) =>
            {
                self.resume(redis, state, &redirection).await.map_err(incomplete)?
            }
            mut state => {
                match self.copy(redis, &info, &successor, &redirection, &mut state).await {
                    Ok(copied) => copied,
                    // Somebody has promoted the server since an interrupted cutover.
                    Err(error) if phase.is_some() && !info.is_demoted() => {
                        return Err(incomplete(error));
                    }
                    Err(error) => {
                        redirection.cancel().await;
                        return Err(self.roll_back(state, error).await);
                    }
                }
            }
        };
        let has_libraries = !libraries.is_empty();
        let finish = async {
            self.promote(&mut writer, libraries).await?;
            redirection.commit().await?;
            successor.enter(client, Some(&state), ExportPhase::Exported).await
        };
        finish.await.map_err(incomplete)?;
        println!("cut over: {target} accepts writes, and the store rejects them");
        if let Some(start) = read_only_since {
            println!("writes were rejected for {} ms", start.elapsed().as_millis());
        }
        println!("the store sends its Sentinel clients to {}", successor.address);
        if has_libraries {
            // Only now, so that no client waits for it.
            let save = async { persistence::save_again(writer.flush().await?).await };
            save.await.map_err(|error| {
                anyhow!(
                    "a crash of {target} would lose its function libraries: {error:#}\nhint: run \
                     BGSAVE on it"
                )
            })?;
        }
        Ok(())
    }

    /// Connects to the server, and fences any earlier cutover. Returns the `INFO` from after that.
    async fn connect(&self) -> Result<(Connection, Info)> {
        let target = self.target;
        ensure!(
            target.database.is_none(),
            "a cutover covers all databases\nhint: remove the database from the URL"
        );
        let version = self.client.describe(&[], false).await?.cluster_version;
        ensure!(
            version >= u32::from(ClusterVersion::SEVENTH.get()),
            "the store is at cluster version {version}, and --cutover needs 7\nhint: finish the \
             upgrade of all nodes"
        );
        let mut redis = target.connect().await?;
        let mut info = redis.info("default").await?;
        if info.is_demoted() {
            redis.run(&CLOSE_OTHERS).await?;
            info = redis.info("default").await?;
        }
        check_server(target, &info)?;
        ensure!(
            !info.is_kontiki(),
            "{target} is a Kontiki node, and --cutover needs Redis or Valkey"
        );
        ensure!(
            !info.is_replica() || info.is_demoted(),
            "{target} is a replica\nhint: name its primary"
        );
        Ok((redis, info))
    }

    fn phase_of(&self, state: &ImportState) -> Result<ExportPhase> {
        let server = &state.checkpoint.source;
        let Some(phase) = ExportPhase::from_name(state.checkpoint.phase.as_bytes()) else {
            bail!(
                "the store follows {server}\nhint: end that with `kontiki import --abandon` first"
            );
        };
        ensure!(
            *server == self.target.to_string(),
            "the store is already part of a cutover to {server}\nhint: pass that URL, or give up \
             with `kontiki import --abandon`"
        );
        Ok(phase)
    }

    /// Moves the clients that a finished cutover has missed, or has given a wrong address.
    async fn redirect_again(
        &self,
        info: &Info,
        state: &ImportState,
        successor: &Successor,
        redirection: &Redirection<'_>,
    ) -> Result<()> {
        let target = self.target;
        ensure!(
            !info.is_replica(),
            "the store has been cut over to {target}, which is now a replica\nhint: if it has \
             restarted with its old configuration, run REPLICAOF NO ONE and CONFIG REWRITE on it"
        );
        println!("already cut over: {target} accepts writes, and the store rejects them");
        let redirected = redirection.prepare().await?;
        redirection.commit().await?;
        let checkpoint = &state.checkpoint;
        let announced = ExportPhase::successor(checkpoint.phase.as_bytes(), &checkpoint.data);
        let address = self.sentinels.announce.clone().or(announced.clone()).unwrap_or_default();
        if redirected > 0 || Some(&address) != announced.as_ref() {
            // The new epoch makes the nodes close their connections.
            let successor = Successor { address: address.clone(), ..successor.clone() };
            successor.enter(self.client, Some(state), ExportPhase::Exported).await?;
        }
        println!("the store sends its Sentinel clients to {address}");
        Ok(())
    }

    async fn resume(
        &self,
        redis: Connection,
        state: ImportState,
        redirection: &Redirection<'_>,
    ) -> Result<Copied> {
        redirection.prepare().await?;
        let libraries = contents::libraries(self.client).await?;
        let writer = RedisWriter::new(Destination { redis, is_demoted: true }, true).await?;
        Ok(Copied { state, writer, libraries, read_only_since: None })
    }

    /// Performs steps 1 to 4. `state` is the store's, and is kept current.
    async fn copy(
        &self,
        mut redis: Connection,
        info: &Info,
        successor: &Successor,
        redirection: &Redirection<'_>,
        state: &mut Option<ImportState>,
    ) -> Result<Copied> {
        let (client, target) = (self.client, self.target);
        // A verified server may have taken writes, and then restarted as a replica.
        let is_outdated = info.is_demoted() && !is_in(state.as_ref(), ExportPhase::Verified);
        ensure!(
            is_outdated || !info.has_keys() || self.may_replace,
            "{target} has keys that its clients may have written\nhint: --mirror replaces them \
             with the store's, and deletes all others"
        );
        let monitors = redirection.prepare().await?;
        if state.is_none() {
            let status = client.cluster_status().await.map_err(client_error)?;
            let has_password = client.describe(&[], false).await?.has_password;
            let options = self.connector.options();
            clients::check_sentinels(&status, &options, has_password, monitors).await?;
        }
        self.demote(&mut redis, monitors).await?;
        if !info.is_demoted() {
            // Where that is possible, the server stays read-only even if it restarts.
            redis.try_run(&["CONFIG", "REWRITE"]).await?;
        }
        let mut writer = RedisWriter::new(Destination { redis, is_demoted: true }, true).await?;
        let mut copier = Copier::new(target, self.allow_partial);
        if state.is_none() {
            copier.mirror_and_remember(client, &mut writer).await?;
            self.ensure_room(&mut writer).await?;
        }

        notice(format_args!(
            "making the store read-only; if this command is interrupted, run it again"
        ));
        let read_only_since = state.is_none().then(Instant::now);
        *state = Some(successor.enter(client, state.as_ref(), ExportPhase::Exporting).await?);
        let libraries = copier.catch_up_and_verify(client, &mut writer, self.spool_dir).await?;
        self.ensure_room(&mut writer).await?;
        persistence::save(writer.flush().await?).await?;
        let state = successor.enter(client, state.as_ref(), ExportPhase::Verified).await?;
        Ok(Copied { state, writer, libraries, read_only_since })
    }

    /// Makes the server read-only. `monitors` is the number of Sentinel subscriptions that cannot start
    /// a failover.
    async fn demote(&self, redis: &mut Connection, monitors: usize) -> Result<()> {
        ensure!(
            count_monitors(redis).await? <= monitors,
            "Sentinel monitors {}, and would promote a replica that takes writes\nhint: run \
             SENTINEL REMOVE NAME on each Sentinel",
            self.target
        );
        let settings = ["CONFIG", "SET", "replica-read-only", "yes", SERVE_STALE_DATA, "yes"];
        // A replica does not pass on its own writes. With the promotion in between, the replication id
        // changes twice in all, so that the server's replicas cannot resume and need a new snapshot.
        let steps: [&[&str]; 5] = [&settings, &DEMOTE, &PROMOTE, &DEMOTE, &CLOSE_OTHERS];
        for reply in redis.transaction(steps.map(words)).await? {
            if let Reply::Error(error) = reply {
                return Err(redis.rejection(b"REPLICAOF", &error));
            }
        }
        Ok(())
    }

    /// Fails if the keys exceed `maxmemory`, which a replica ignores until its promotion.
    async fn ensure_room(&self, writer: &mut RedisWriter) -> Result<()> {
        writer.await_lazy_free().await?;
        let info = writer.flush().await?.info("memory").await?;
        let exempt = info.number("mem_not_counted_for_evict").unwrap_or(0);
        let used = info.number("used_memory")?.saturating_sub(exempt);
        let limit = info.number("maxmemory")?;
        ensure!(
            limit == 0 || used <= limit || self.allow_partial,
            "{} needs {used} bytes, and would evict keys or reject writes at its maxmemory of \
             {limit}\nhint: raise that; --allow-partial accepts this",
            self.target
        );
        Ok(())
    }

    /// Opens the store again, unless the server may take writes.
    async fn roll_back(&self, state: Option<ImportState>, error: anyhow::Error) -> anyhow::Error {
        if let Some(state) = state.filter(|it| is_in(Some(it), ExportPhase::Exporting)) {
            match retry_import_step(|| self.client.end_import(Some(&state))).await {
                Ok(()) | Err(ImportError::Conflict(_)) => {}
                Err(_) => return incomplete(error),
            }
        }
        if self.client.import_state().await != Ok(None) {
            return incomplete(error);
        }
        // If the server is out of reach, it has no readers either.
        let hint = match self.refuse_reads().await {
            Ok(true) => format!(
                "\nhint: {} stays read-only; to give it up, run REPLICAOF NO ONE on it",
                self.target
            ),
            _ => String::new(),
        };
        anyhow!("no cutover, the store still takes the writes: {error:#}{hint}")
    }

    /// Keeps clients from reading a partial copy. Returns whether the server is demoted.
    async fn refuse_reads(&self) -> Result<bool> {
        let mut redis = self.target.connect().await?;
        let is_demoted = redis.info("replication").await?.is_demoted();
        if is_demoted {
            redis.run(&["CONFIG", "SET", SERVE_STALE_DATA, "no"]).await?;
        }
        Ok(is_demoted)
    }

    async fn promote(&self, writer: &mut RedisWriter, libraries: Vec<Bytes>) -> Result<()> {
        let target = self.target;
        let redis = writer.flush().await?;
        redis.run(&PROMOTE).await?;
        let rewrite = redis.try_run(&["CONFIG", "REWRITE"]).await?;
        if let Reply::Error(error) = rewrite {
            notice(format_args!(
                "warning: could not rewrite the configuration of {target}: {}\nhint: if it is \
                 started with `replicaof {}`, remove that, or a restart makes it read-only",
                redis.rejection(b"CONFIG", &error),
                NO_PRIMARY.join(" ")
            ));
        } else {
            println!("rewrote the configuration file of {target}, so that it stays a primary");
        }
        // A script cannot load them, so they had to wait for the promotion.
        let mut copier = Copier::new(target, self.allow_partial);
        copier.load_libraries(writer, libraries).await?;
        copier.ensure_complete()
    }
}

fn is_in(state: Option<&ImportState>, phase: ExportPhase) -> bool {
    state.is_some_and(|state| state.checkpoint.phase == phase.name())
}

fn incomplete(error: anyhow::Error) -> anyhow::Error {
    anyhow!(
        "the cutover is incomplete, and the store may reject writes: {error:#}\nhint: run this \
         command again"
    )
}
