//! A sans-I/O decoder from the bytes of a replication stream to transactions.
//!
//! Invariant: a decoder that starts at the end of any transaction, with its offset and database,
//! yields the same later transactions. Those ends are therefore the valid checkpoints.

use std::fmt;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use kontiki_commands::table;
use kontiki_resp::{RequestLimits, RequestParse, RequestParser, parse_integer};

use crate::loader::describe_key;

/// The limit on a buffered command or `MULTI` block. No log entry is that large.
const TRANSACTION_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 64 << 20 };
/// The number of bytes of an unparsable command that an error quotes.
const HEAD_BYTES: usize = 256;

/// A replicated command. It displays as its name and first key, never its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) database: u64,
    /// The name and the arguments. Never empty.
    pub(crate) args: Vec<Bytes>,
}

impl Command {
    pub(crate) fn is(&self, name: &str) -> bool {
        self.args[0].eq_ignore_ascii_case(name.as_bytes())
    }

    /// Returns the keys. An unknown command is assumed to start with its key.
    pub(crate) fn keys(&self) -> Vec<&Bytes> {
        match table::lookup(&self.args[0]) {
            Some(_) => table::keys_of(&self.args).unwrap_or_default(),
            None => self.args.get(1).into_iter().collect(),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.args[0].to_ascii_uppercase().escape_ascii())?;
        match self.keys().first() {
            Some(key) => write!(f, " on {}", describe_key(self.database, key)),
            None => Ok(()),
        }
    }
}

/// A `MULTI` block or a single command. A control message, such as `PING`, has no commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) commands: Vec<Command>,
    /// The stream offset of its end.
    pub(crate) offset: u64,
    /// The database selected at its end. A resumed stream does not select it again.
    pub(crate) database: u64,
}

pub(crate) struct StreamDecoder {
    parser: RequestParser,
    input: BytesMut,
    /// The offset of the end of `input`.
    received: u64,
    /// The offset of the end of the last transaction.
    decoded: u64,
    database: u64,
    is_in_multi: bool,
    /// The commands of the current transaction.
    commands: Vec<Command>,
}

impl StreamDecoder {
    pub(crate) fn new(offset: u64, database: u64) -> Self {
        let limits = RequestLimits {
            bulk_bytes_max: TRANSACTION_BYTES_MAX,
            request_bytes_max: TRANSACTION_BYTES_MAX,
            ..RequestLimits::default()
        };
        Self {
            parser: RequestParser::new(limits),
            input: BytesMut::new(),
            received: offset,
            decoded: offset,
            database,
            is_in_multi: false,
            commands: Vec::new(),
        }
    }

    /// Returns the transactions that `bytes` complete.
    ///
    /// # Errors
    /// The stream is malformed, or a transaction is too large to buffer.
    pub(crate) fn decode(&mut self, bytes: &[u8]) -> Result<Vec<Transaction>> {
        self.input.extend_from_slice(bytes);
        self.received += bytes.len() as u64;
        let mut transactions = Vec::new();
        loop {
            let mut args = Vec::new();
            match self.parser.parse(&mut self.input, &mut args) {
                RequestParse::Request => self.step(Command { database: self.database, args })?,
                RequestParse::Incomplete => return Ok(transactions),
                RequestParse::Invalid(error) => {
                    bail!("cannot apply {}: too large, or malformed ({error})", self.head())
                }
            }
            let offset = self.received - self.input.len() as u64;
            if !self.is_in_multi {
                let commands = std::mem::take(&mut self.commands);
                transactions.push(Transaction { commands, offset, database: self.database });
                self.decoded = offset;
            } else if offset - self.decoded > TRANSACTION_BYTES_MAX as u64
                && let Some(first) = self.commands.first()
            {
                bail!("cannot apply the transaction that starts with {first}: too large");
            }
        }
    }

    fn step(&mut self, mut command: Command) -> Result<()> {
        if command.is("SELECT") {
            let number = command.args.get(1).and_then(|number| parse_integer(number));
            let number = number.and_then(|number| number.try_into().ok());
            self.database = number.context("the source sent a malformed SELECT")?;
        } else if command.is("MULTI") || command.is("EXEC") {
            ensure!(self.is_in_multi == command.is("EXEC"), "the source sent a stray {command}");
            self.is_in_multi = !self.is_in_multi;
        } else if !command.is("PING") && !command.is("REPLCONF") {
            if command.is("XADD") || command.is("XTRIM") {
                strip_limit(&mut command.args);
            }
            self.commands.push(command);
        }
        Ok(())
    }

    /// Describes the unparsable command at the start of the input.
    fn head(&self) -> String {
        let head = self.input.get(..HEAD_BYTES).unwrap_or(&self.input);
        let lines: Vec<_> = head.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end).collect();
        match lines[..] {
            [_, _, name, _, key, ..] => {
                format!("{} on {}", name.escape_ascii(), describe_key(self.database, key))
            }
            _ => format!("the command after offset {}", self.decoded),
        }
    }
}

/// Removes the `LIMIT` option of `XADD` or `XTRIM`. A primary rewrites an approximate trim into the
/// exact one that it performed, but leaves `LIMIT`, which only its replicas accept there, and ignore.
fn strip_limit(args: &mut Vec<Bytes>) {
    let mut at = 2;
    while let [option, next, ..] = args.get(at..).unwrap_or_default() {
        match &option.to_ascii_uppercase()[..] {
            b"LIMIT" => drop(args.drain(at..at + 2)),
            b"MAXLEN" | b"MINID" => at += if matches!(&next[..], b"=" | b"~") { 3 } else { 2 },
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => at += 1,
            // The entry's id. Its fields may have any name.
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| word.to_owned().into()).collect()
    }

    fn stream(lines: &str) -> BytesMut {
        let mut out = BytesMut::new();
        lines.split("; ").for_each(|line| kontiki_resp::encode_request(&mut out, &args(line)));
        out
    }

    const MIXED: &str =
        "SELECT 2; SET a 1; ping; MULTI; INCR a; SELECT 3; DEL b; EXEC; REPLCONF GETACK *; DEL c";

    #[test]
    fn multi_is_one_transaction_and_every_byte_counts() {
        let bytes = stream(MIXED);
        let transactions = StreamDecoder::new(100, 0).decode(&bytes).unwrap();
        let databases = |it: &Transaction| it.commands.iter().map(|it| it.database).collect();
        let databases: Vec<Vec<u64>> = transactions.iter().map(databases).collect();
        assert_eq!(databases, [&[][..], &[2], &[], &[2, 3], &[], &[3]]);
        assert_eq!(transactions[5].offset, 100 + bytes.len() as u64);
    }

    #[test]
    fn resumes_from_any_transaction_with_any_fragmentation() {
        let bytes = stream(MIXED);
        let all = StreamDecoder::new(0, 0).decode(&bytes).unwrap();
        for (index, checkpoint) in all.iter().enumerate() {
            for size in 1..bytes.len() {
                let mut decoder = StreamDecoder::new(checkpoint.offset, checkpoint.database);
                let chunks = bytes[checkpoint.offset as usize..].chunks(size);
                let rest: Vec<_> = chunks.flat_map(|it| decoder.decode(it).unwrap()).collect();
                assert_eq!(rest, all[index + 1..]);
            }
        }
    }

    #[test]
    fn strips_limit_only_from_the_options() {
        for (sent, applied) in [
            ("XADD s MINID = 5-0 LIMIT 9 7-0 LIMIT 1", "XADD s MINID = 5-0 7-0 LIMIT 1"),
            (
                "xadd s nomkstream limit 9 maxlen = 2 7-0 f v",
                "xadd s nomkstream maxlen = 2 7-0 f v",
            ),
            ("XTRIM LIMIT MAXLEN = 2 DELREF LIMIT 9", "XTRIM LIMIT MAXLEN = 2 DELREF"),
            ("XADD s MAXLEN 2 7-0 LIMIT 1", "XADD s MAXLEN 2 7-0 LIMIT 1"),
            ("XTRIM s MAXLEN =", "XTRIM s MAXLEN ="),
        ] {
            let transactions = StreamDecoder::new(0, 0).decode(&stream(sent)).unwrap();
            assert_eq!(transactions[0].commands[0].args, args(applied));
        }
    }

    #[test]
    fn errors_name_the_command_and_its_key() {
        let half = "v".repeat(TRANSACTION_BYTES_MAX / 2);
        for (sent, expected) in [
            (format!("PING; SET big {half}{half}v"), "SET on key \"big\" of database 4"),
            (format!("MULTI; SET a {half}; SET b {half}"), "starts with SET on key \"a\""),
            ("MULTI; MULTI".to_owned(), "stray MULTI"),
            ("SELECT -1".to_owned(), "malformed SELECT"),
        ] {
            let error = StreamDecoder::new(0, 4).decode(&stream(&sent)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
