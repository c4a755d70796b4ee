//! Import from a running Redis server, using only unprivileged commands: SCAN, DUMP and PTTL.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use kontiki_kv::rdb;
use kontiki_resp::{Reply, ReplyParse, ReplyParser, encode_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{ImportSummary, RowBuffer};
use crate::commands::bulk::BulkLoader;

/// Connect and read timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of keys per pipeline, and the target size of their replies.
const PIPELINE_KEYS: usize = 256;
const PIPELINE_BYTES: usize = 8 << 20;

/// A source server's address and credentials.
#[derive(Debug, PartialEq)]
pub(super) struct Server {
    address: String,
    credentials: Vec<Bytes>,
    /// The database to import, or `None` for all.
    database: Option<u64>,
}

impl Server {
    /// Parses a `redis://` URL. Returns `None` if the text is not a URL.
    pub(super) fn from_url(url: &str) -> Result<Option<Self>> {
        let Some((scheme, rest)) = url.split_once("://") else { return Ok(None) };
        if scheme.eq_ignore_ascii_case("rediss") {
            bail!(
                "rediss:// is not supported\nhint: run `redis-cli --tls -h HOST --rdb FILE`, and \
                 import the file"
            );
        }
        if !scheme.eq_ignore_ascii_case("redis") {
            bail!("unknown URL scheme {scheme}://\nhint: use redis://HOST:PORT, or a file");
        }
        let (credentials, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, database) = location.split_once('/').unwrap_or((location, ""));
        let database = match database.trim_end_matches('/') {
            "" => None,
            number => Some(number.parse().with_context(|| format!("database \"{number}\""))?),
        };
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let host = if host.is_empty() { "localhost" } else { host };
        let address = if has_port { host.to_owned() } else { format!("{host}:6379") };
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let words = [user, password].map(percent_decode);
        let credentials = words.into_iter().filter(|word| !word.is_empty()).collect();
        Ok(Some(Self { address, credentials, database }))
    }

    /// Returns the URL without its credentials.
    pub(super) fn redacted_url(&self) -> String {
        let database = self.database.map(|number| format!("/{number}")).unwrap_or_default();
        format!("redis://{}{database}", self.address)
    }

    /// Returns the database that the URL selects, or `None` for all.
    pub(super) fn database(&self) -> Option<u64> {
        self.database
    }

    /// Copies the server's keys. A key that is modified during the copy may be imported with its
    /// old value.
    pub(super) async fn copy(
        &self,
        is_mirror: bool,
        summary: &mut ImportSummary,
        loader: &mut BulkLoader,
    ) -> Result<()> {
        let mut redis = Connection::open(&self.address).await?;
        if !self.credentials.is_empty() {
            let credentials = [&[Bytes::from_static(b"AUTH")], &self.credentials[..]].concat();
            redis.call(&[credentials]).await?;
        }
        if is_mirror && redis.is_cluster_node().await? {
            bail!(
                "{} is a node of a cluster, so --mirror would delete the keys of its other \
                 nodes\nhint: import each primary with --replace",
                self.address
            );
        }
        // Function libraries are server-wide, so a single-database import does not report them.
        if self.database.is_none() {
            redis.libraries().await?.iter().for_each(|name| summary.skip_library(name));
        }
        let databases = match self.database {
            Some(only) => vec![only],
            None => redis.databases().await?,
        };
        let mut buffer = RowBuffer::default();
        for database in databases {
            redis.call(&[words(&["SELECT", &database.to_string()])]).await?;
            let (mut cursor, mut depth) = (Bytes::from_static(b"0"), 16);
            loop {
                let scan = words(&["SCAN", &String::from_utf8_lossy(&cursor), "COUNT", "1000"]);
                let Some(Reply::Array(page)) = redis.call(&[scan]).await?.pop() else {
                    bail!("{} sent a malformed reply to SCAN", self.address);
                };
                let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else {
                    bail!("{} sent a malformed reply to SCAN", self.address);
                };
                let mut keys = keys.iter().filter_map(bulk).peekable();
                while keys.peek().is_some() {
                    let batch: Vec<Bytes> = keys.by_ref().take(depth).collect();
                    let bytes =
                        redis.import_keys(database, &batch, summary, &mut buffer, loader).await?;
                    // Adapt the pipeline depth to the value size, at most doubling it.
                    let fitting = batch.len() * PIPELINE_BYTES / bytes.max(1);
                    depth = fitting.clamp(1, PIPELINE_KEYS.min(2 * depth));
                }
                cursor = next.clone();
                if *cursor == *b"0" {
                    break;
                }
            }
        }
        buffer.flush("keys", loader).await
    }
}

/// Percent-decodes a URL component.
fn percent_decode(text: &str) -> Bytes {
    let mut rest = text.as_bytes();
    let mut decoded = Vec::new();
    while let Some((byte, tail)) = rest.split_first() {
        let digits = tail.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
        let code = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match code.filter(|_| *byte == b'%') {
            Some(code) => {
                decoded.push(code);
                rest = &tail[2..];
            }
            None => {
                decoded.push(*byte);
                rest = tail;
            }
        }
    }
    decoded.into()
}

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn bulk(reply: &Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(bytes) => Some(bytes.clone()),
        _ => None,
    }
}

struct Connection {
    stream: TcpStream,
    address: String,
    parser: ReplyParser,
    input: BytesMut,
}

impl Connection {
    async fn open(address: &str) -> Result<Self> {
        let connected = timeout(IO_TIMEOUT, TcpStream::connect(address)).await;
        let stream = connected.map_err(anyhow::Error::from).and_then(|stream| Ok(stream?));
        let stream = stream.with_context(|| format!("cannot connect to {address}"))?;
        let (parser, input) = (ReplyParser::default(), BytesMut::new());
        Ok(Self { stream, address: address.to_owned(), parser, input })
    }

    /// Sends commands and returns their replies. Fails if any reply is an error.
    async fn call(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>> {
        let replies = self.pipeline(commands).await?;
        for (command, reply) in commands.iter().zip(&replies) {
            if let Reply::Error(error) = reply {
                let name = command.first().cloned().unwrap_or_default();
                let (name, error) = (name.escape_ascii(), error.escape_ascii());
                bail!("{} rejected {name}: \"{error}\"", self.address);
            }
        }
        Ok(replies)
    }

    /// Sends commands and returns their replies, including errors.
    async fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>> {
        let mut out = BytesMut::new();
        commands.iter().for_each(|command| encode_request(&mut out, command));
        self.stream
            .write_all(&out)
            .await
            .with_context(|| format!("{} closed the connection", self.address))?;
        let mut replies = Vec::with_capacity(commands.len());
        while replies.len() < commands.len() {
            match self.parser.parse(&mut self.input) {
                ReplyParse::Reply(reply) => replies.push(reply),
                ReplyParse::Invalid(error) => {
                    return Err(anyhow!(error))
                        .with_context(|| format!("{} is not a Redis server", self.address));
                }
                ReplyParse::Incomplete => {
                    let read = timeout(IO_TIMEOUT, self.stream.read_buf(&mut self.input)).await;
                    let context = || format!("no reply from {}", self.address);
                    if read.with_context(context)?.with_context(context)? == 0 {
                        bail!("{} closed the connection", self.address);
                    }
                }
            }
        }
        Ok(replies)
    }

    /// Returns whether the server is a Redis Cluster node. Tolerates a proxy that rejects `INFO`.
    async fn is_cluster_node(&mut self) -> Result<bool> {
        let info = self.pipeline(&[words(&["INFO", "server"])]).await?;
        let text = info.first().and_then(bulk).unwrap_or_default();
        let is_cluster = |line| matches!(line, "redis_mode:cluster" | "server_mode:cluster");
        Ok(String::from_utf8_lossy(&text).lines().any(is_cluster))
    }

    /// Returns the names of the function libraries, or none if the server rejects `FUNCTION LIST`,
    /// as Redis before 7.0 does.
    async fn libraries(&mut self) -> Result<Vec<Bytes>> {
        let reply = self.pipeline(&[words(&["FUNCTION", "LIST"])]).await?.pop();
        let Some(Reply::Array(libraries)) = reply else { return Ok(Vec::new()) };
        // Each entry starts with "library_name", followed by the name.
        let name = |library: &Reply| match library {
            Reply::Array(fields) => fields.get(1).and_then(bulk),
            _ => None,
        };
        Ok(libraries.iter().filter_map(name).collect())
    }

    /// Returns the non-empty databases.
    async fn databases(&mut self) -> Result<Vec<u64>> {
        let info = self.call(&[words(&["INFO", "keyspace"])]).await?;
        let text = match info.first() {
            Some(Reply::Bulk(text) | Reply::Verbatim { text, .. }) => String::from_utf8_lossy(text),
            _ => bail!("{} sent a malformed reply to INFO keyspace", self.address),
        };
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        Ok(text.lines().filter_map(number).collect())
    }

    /// Fetches and imports these keys. Returns the total size of their `DUMP` payloads.
    async fn import_keys(
        &mut self,
        database: u64,
        keys: &[Bytes],
        summary: &mut ImportSummary,
        buffer: &mut RowBuffer,
        loader: &mut BulkLoader,
    ) -> Result<usize> {
        let command = |name: &'static str| move |key: &Bytes| vec![name.into(), key.clone()];
        let commands = keys.iter().flat_map(|key| [command("DUMP")(key), command("PTTL")(key)]);
        let replies = self.call(&commands.collect::<Vec<_>>()).await?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
        let mut bytes = 0;
        for (key, reply) in keys.iter().zip(replies.as_chunks::<2>().0) {
            // Skip keys that have been deleted since the scan. PTTL returns -2 if the key was
            // deleted after DUMP, and -1 if it has no expiry.
            let [Reply::Bulk(payload), Reply::Integer(ttl @ -1..)] = reply else { continue };
            bytes += payload.len();
            let expires_at = u64::try_from(*ttl).ok().map(|ttl| now + ttl.max(1));
            match rdb::value(payload) {
                Ok(value) => {
                    let rows = summary.convert_key(database, key, &value, expires_at);
                    buffer.add(rows, "keys", loader).await?;
                }
                Err(error) => summary.skip_key(database, key, &error.to_string()),
            }
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_redis_urls() {
        let server = |url| Server::from_url(url).unwrap().unwrap();
        let expected = |address: &str, credentials: &[&str], database| Server {
            address: address.to_owned(),
            credentials: words(credentials),
            database,
        };
        assert_eq!(server("redis://localhost"), expected("localhost:6379", &[], None));
        assert_eq!(server("redis://h:7000/3"), expected("h:7000", &[], Some(3)));
        assert_eq!(server("REDIS://:p%40s%25@h/"), expected("h:6379", &["p@s%"], None));
        assert_eq!(
            server("redis://me:p:w@[::1]:7/0"),
            expected("[::1]:7", &["me", "p:w"], Some(0))
        );
        assert!(Server::from_url("dump.rdb").unwrap().is_none());
        for invalid in ["rediss://h", "http://h", "redis://h/x"] {
            assert!(Server::from_url(invalid).is_err(), "{invalid}");
        }
    }
}
