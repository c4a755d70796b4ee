//! The pipelined commands that recreate keys in a Redis or Valkey server.
//!
//! Most keys take one `RESTORE`. A large collection is added in parts, which block the server only
//! briefly. So is a hash with field deadlines, for which Redis and Valkey share no RDB encoding.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_kv::{KeyRow, rdb};
use kontiki_resp::Reply;
use kontiki_types::LogTime;
use kontiki_values::Kind;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::collection::field_expiry::FieldExpiry;

use crate::contents::StoredKey;
use crate::loader::describe_key;
use crate::redis::connection::{Connection, words};

const PIPELINE_COMMANDS: usize = 1024;

/// The size of a pipeline, and of the largest collection that is restored in one command.
const PIPELINE_BYTES: usize = 1 << 20;

/// Redis' default `proto-max-bulk-len`.
const ARGUMENT_BYTES_DEFAULT: usize = 512 << 20;

pub(super) struct Writer {
    redis: Connection,
    has_field_expiry: bool,
    argument_bytes_max: usize,
    /// The unsent commands of each database, each with its key as the first argument.
    pending: BTreeMap<u64, Vec<Vec<Bytes>>>,
    pending_bytes: usize,
}

impl Writer {
    pub(super) async fn new(mut redis: Connection) -> Result<Self> {
        // Without arguments, a known command fails on its arity.
        let probe = redis.try_run(&["HPEXPIREAT"]).await?;
        let has_field_expiry =
            !matches!(probe, Reply::Error(line) if line.starts_with(b"ERR unknown"));
        let limit = redis.setting("proto-max-bulk-len").await.ok().and_then(|it| it.parse().ok());
        let argument_bytes_max = limit.unwrap_or(ARGUMENT_BYTES_DEFAULT);
        Ok(Self {
            redis,
            has_field_expiry,
            argument_bytes_max,
            pending: BTreeMap::new(),
            pending_bytes: 0,
        })
    }

    /// Replaces a key. Returns the reason instead, if the server cannot hold it.
    pub(super) async fn write(&mut self, stored: &StoredKey) -> Result<Option<&'static str>> {
        let StoredKey { key, value, expires_at, .. } = stored;
        let has_deadlines = value.field_expiry() != FieldExpiry::NONE;
        if has_deadlines && !self.has_field_expiry {
            return Ok(Some("hash field deadlines need Redis 7.4 or Valkey 9"));
        }
        let add = match value.kind() {
            Kind::List => Some("RPUSH"),
            Kind::Set => Some("SADD"),
            Kind::SortedSet => Some("ZADD"),
            Kind::Hash => Some("HSET"),
            Kind::String | Kind::Stream => None,
        };
        if let Some(add) = add.filter(|_| has_deadlines || value.weight() > PIPELINE_BYTES) {
            return self.write_in_parts(stored, add).await.map(|()| None);
        }
        let payload = rdb::dump(value)?;
        if payload.len() > self.argument_bytes_max {
            return Ok(Some("it exceeds the server's proto-max-bulk-len"));
        }
        let args = [number(expires_at.unwrap_or(0)), payload, "REPLACE".into(), "ABSTTL".into()];
        self.push(stored.database.into(), "RESTORE", key, args).await.map(|()| None)
    }

    async fn write_in_parts(&mut self, stored: &StoredKey, add: &'static str) -> Result<()> {
        let (database, StoredKey { key, value, .. }) = (stored.database.into(), stored);
        self.delete(database, key).await?;
        for part in KeyRow::of(key, value, None) {
            let mut elements = part.elements()?;
            if part.kind == Kind::SortedSet {
                elements.iter_mut().for_each(|pair| pair.reverse());
            }
            if !elements.is_empty() {
                self.push(database, add, key, elements.into_iter().flatten()).await?;
            }
        }
        // Deadlines come last, or a later part could recreate an expired key.
        if let Some(hash) = value.typed::<ExpiringHash>().transpose()? {
            for (field, _) in hash.iter(LogTime(0)) {
                let Some(LogTime(at)) = hash.deadline(field) else { continue };
                let args = [number(at), "FIELDS".into(), number(1), Bytes::copy_from_slice(field)];
                self.push(database, "HPEXPIREAT", key, args).await?;
            }
        }
        match stored.expires_at {
            Some(at) => self.push(database, "PEXPIREAT", key, [number(at)]).await,
            None => Ok(()),
        }
    }

    pub(super) async fn delete(&mut self, database: u64, key: &Bytes) -> Result<()> {
        self.push(database, "UNLINK", key, []).await
    }

    async fn push(
        &mut self,
        database: u64,
        name: &'static str,
        key: &Bytes,
        args: impl IntoIterator<Item = Bytes>,
    ) -> Result<()> {
        let command: Vec<Bytes> = [name.into(), key.clone()].into_iter().chain(args).collect();
        self.pending_bytes += command.iter().map(Bytes::len).sum::<usize>();
        let commands = self.pending.entry(database).or_default();
        commands.push(command);
        if commands.len() >= PIPELINE_COMMANDS || self.pending_bytes >= PIPELINE_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Completes the pending commands, and returns the idle connection.
    pub(super) async fn flush(&mut self) -> Result<&mut Connection> {
        self.pending_bytes = 0;
        for (database, commands) in std::mem::take(&mut self.pending) {
            // Not pipelined: if it failed, the keys would land in another database.
            let selected = self.redis.run(&["SELECT", &database.to_string()]).await;
            selected.with_context(|| format!("cannot write to database {database}"))?;
            for (command, reply) in commands.iter().zip(self.redis.pipeline(&commands).await?) {
                if let Reply::Error(error) = reply {
                    let context = format!("cannot write {}", describe_key(database, &command[1]));
                    return Err(self.redis.rejection(&command[0], &error).context(context));
                }
            }
        }
        Ok(&mut self.redis)
    }

    /// Loads a function library. Returns the reason instead, if the server rejects it.
    pub(super) async fn load_library(
        &mut self,
        code: &Bytes,
        replaces: bool,
    ) -> Result<Option<String>> {
        let mut command = words(&["FUNCTION", "LOAD"]);
        command.extend(replaces.then(|| "REPLACE".into()).into_iter().chain([code.clone()]));
        Ok(match self.redis.pipeline(&[command]).await?.pop() {
            Some(Reply::Error(error)) => {
                Some(self.redis.rejection(b"FUNCTION", &error).to_string())
            }
            _ => None,
        })
    }
}

fn number(number: u64) -> Bytes {
    number.to_string().into()
}
