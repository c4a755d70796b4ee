//! The `PSYNC` handshake, and the transfer of the snapshot.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use kontiki_terminal::progress::{ProgressLine, notice};

use super::position::Position;
use crate::redis::balancer;
use crate::redis::connection::{Connection, LinkDown, words};
use crate::redis::source::Source;

const PLAIN_IMPORT_HINT: &str =
    "hint: stop the writers, and use the plain import (`kontiki import URL`, without --follow)";
/// Short, because the source's backlog is overwritten meanwhile.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// A connection on which the source has accepted `PSYNC`.
pub(crate) struct ReplicationLink {
    pub(super) connection: Connection,
    /// The source, pinned to the server at the other end.
    pub(crate) server: Source,
    /// Where the stream starts.
    pub(crate) start: Position,
    /// Whether a snapshot precedes the stream.
    pub(crate) has_snapshot: bool,
}

impl ReplicationLink {
    /// Attaches as a replica, asking to continue from `position`.
    pub(crate) async fn open(source: &Source, position: Option<&Position>) -> Result<Self> {
        let mut connection = source.connect().await?;
        announce(&mut connection).await.map_err(explain_refusal)?;
        let (id, next) = match position {
            Some(Position { id, offset }) => (id.as_str(), (offset + 1).to_string()),
            None => ("?", "-1".to_owned()),
        };
        connection.send(&[words(&["PSYNC", id, &next])]).await?;
        let line = connection.line().await?;
        if let Some(error) = line.strip_prefix('-') {
            return Err(explain_refusal(connection.rejection(b"PSYNC", error.as_bytes())));
        }
        let (start, has_snapshot) = parse_reply(&line, position)
            .with_context(|| format!("{source} sent a malformed reply to PSYNC"))?;
        Ok(Self { connection, server: source.clone(), start, has_snapshot })
    }

    /// Attaches again after `error`, for as long as the failures are transient. After a restart
    /// or a failover, the URL reaches another server than before.
    pub(crate) async fn reopen(
        source: &Source,
        position: Option<&Position>,
        mut error: anyhow::Error,
    ) -> Result<Self> {
        let mut reported = String::new();
        loop {
            let LinkDown(problem) = error.downcast()?;
            if problem != reported {
                notice(format_args!("reconnecting: {problem}"));
                reported = problem;
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
            let open = async { Self::open(&balancer::repin(source).await?, position).await };
            match open.await {
                Ok(link) => return Ok(link),
                Err(next) => error = next,
            }
        }
    }

    /// Receives the snapshot.
    pub(crate) async fn download(&mut self, file: impl Write) -> Result<()> {
        let header = self.connection.line().await?;
        receive_snapshot(&mut self.connection, &header, file).await
    }
}

/// Downloads a snapshot without the stream behind it, which the source thus need not buffer.
pub(crate) async fn download_snapshot(source: &Source, file: impl Write) -> Result<()> {
    let mut connection = source.connect().await?;
    announce(&mut connection).await?;
    connection.run(&["REPLCONF", "rdb-only", "1"]).await?;
    connection.send(&[words(&["PSYNC", "?", "-1"])]).await?;
    if connection.line().await?.starts_with('-') {
        // A Kontiki store, or a user that is meant for `redis-cli --rdb`, has only this command.
        connection.send(&[words(&["SYNC"])]).await?;
    }
    let header = connection.line().await?;
    if let Some(error) = header.strip_prefix('-') {
        return Err(connection.rejection(b"PSYNC and SYNC", error.as_bytes()));
    }
    receive_snapshot(&mut connection, &header, file).await
}

/// Announces the replica's capabilities, but no port, so that Sentinel cannot reach and promote it.
async fn announce(connection: &mut Connection) -> Result<()> {
    connection.run(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
    // Redis rejects this. Without it, Valkey sends no snapshot that has expiring fields.
    connection.try_run(&["REPLCONF", "version", "9.0.0"]).await.map(drop)
}

async fn receive_snapshot(
    connection: &mut Connection,
    header: &str,
    mut file: impl Write,
) -> Result<()> {
    let mut framing = Framing::parse(header)?;
    let (mut progress, mut received) = (ProgressLine::default(), 0);
    loop {
        let (length, trailer) = framing.advance(&connection.input);
        let bytes = connection.input.split_to(length + trailer.unwrap_or(0));
        file.write_all(&bytes[..length]).context("cannot write the snapshot to --spool-dir")?;
        if trailer.is_some() {
            return Ok(());
        }
        received += length;
        progress.update(format_args!("{} MiB received", received >> 20));
        connection.receive().await?;
    }
}

fn explain_refusal(error: anyhow::Error) -> anyhow::Error {
    if error.is::<LinkDown>() {
        return error;
    }
    let grant = match error.to_string().contains("NOPERM") {
        true => "hint: grant the user `+psync +replconf`, if you can\n",
        false => "",
    };
    anyhow!("the source forbids replication: {error}\n{grant}{PLAIN_IMPORT_HINT}")
}

/// Returns where the stream starts, and whether a snapshot precedes it.
fn parse_reply(line: &str, requested: Option<&Position>) -> Option<(Position, bool)> {
    let position = |id: &str, offset| Position { id: id.to_owned(), offset };
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["+FULLRESYNC", id, offset] => {
            Some((position(id, offset.parse::<i64>().ok()?.try_into().ok()?), true))
        }
        ["+CONTINUE", id] => Some((position(id, requested?.offset), false)),
        ["+CONTINUE"] => Some((requested?.clone(), false)),
        _ => None,
    }
}

/// How the end of a snapshot is marked.
enum Framing {
    /// The number of bytes that remain.
    Length(usize),
    /// A random trailer (diskless replication). Nothing follows it until the first acknowledgement.
    Trailer(Vec<u8>),
}

impl Framing {
    fn parse(header: &str) -> Result<Self> {
        if let Some(trailer) = header.strip_prefix("$EOF:") {
            return Ok(Self::Trailer(trailer.into()));
        }
        match header.strip_prefix('$').and_then(|length| length.parse().ok()) {
            Some(length) => Ok(Self::Length(length)),
            None => bail!("the source sent {header:?} instead of a snapshot"),
        }
    }

    /// Returns how many bytes of `input` belong to the snapshot and, if they complete it, the
    /// length of the trailer.
    fn advance(&mut self, input: &[u8]) -> (usize, Option<usize>) {
        match self {
            Self::Length(remaining) => {
                let length = input.len().min(*remaining);
                *remaining -= length;
                (length, (*remaining == 0).then_some(0))
            }
            Self::Trailer(trailer) => (
                input.len().saturating_sub(trailer.len()),
                input.ends_with(trailer).then_some(trailer.len()),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_ends_at_the_same_byte_however_it_is_fragmented() {
        for (header, sent) in [("$8", "snapshot*1\r\n"), ("$EOF:shop", "snapshotshop")] {
            for size in 1..=sent.len() {
                let mut framing = Framing::parse(header).unwrap();
                let (mut input, mut file) = (Vec::new(), Vec::new());
                let is_complete = sent.as_bytes().chunks(size).any(|chunk| {
                    input.extend(chunk);
                    let (length, trailer) = framing.advance(&input);
                    file.extend(input.drain(..length));
                    trailer.is_some()
                });
                assert!(is_complete && file == b"snapshot", "{header} in chunks of {size}");
            }
        }
    }

    #[test]
    fn partial_resynchronization_adopts_the_new_id() {
        let at = |id: &str| Position { id: id.to_owned(), offset: 7 };
        assert_eq!(parse_reply("+CONTINUE new", Some(&at("old"))), Some((at("new"), false)));
        assert_eq!(parse_reply("+FULLRESYNC new 7", None), Some((at("new"), true)));
        assert_eq!(parse_reply("+CONTINUE new", None), None);
    }
}
