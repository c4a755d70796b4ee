//! The client-side reply parser, for RESP2 and RESP3.

use bytes::{Buf, Bytes, BytesMut};

use crate::{ReplyError, parse_integer};

/// A server reply. Byte strings are slices of the parsed buffer.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+`: a status such as `OK`.
    Simple(Bytes),
    /// `-` or `!`: an error, starting with its code.
    Error(Bytes),
    /// `:`: an integer.
    Integer(i64),
    /// `$`: a bulk string.
    Bulk(Bytes),
    /// `_`, `$-1` or `*-1`: a null.
    Null,
    /// `*`: an array.
    Array(Vec<Reply>),
    /// `%`: a map, in wire order.
    Map(Vec<(Reply, Reply)>),
    /// `~`: a set, in wire order.
    Set(Vec<Reply>),
    /// `>`: an out-of-band push.
    Push(Vec<Reply>),
    /// `,`: a double.
    Double(f64),
    /// `#`: a boolean.
    Boolean(bool),
    /// `=`: a verbatim string.
    Verbatim {
        /// The three-letter format, such as `txt` or `mkd`.
        format: [u8; 3],
        /// The text after the colon.
        text: Bytes,
    },
    /// `(`: a big number, as decimal digits with an optional sign.
    BigNumber(Bytes),
}

/// Size limits for one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyLimits {
    /// The maximum nesting depth of aggregates. Default 32; Redis itself uses up to about 8.
    pub depth_max: usize,
    /// The maximum number of elements, at all depths combined. Default 16,777,216.
    pub elements_max: usize,
    /// The maximum size in bytes, including headers. Default 1 GiB.
    pub bytes_max: usize,
}

impl Default for ReplyLimits {
    fn default() -> Self {
        Self { depth_max: 32, elements_max: 16 << 20, bytes_max: 1 << 30 }
    }
}

/// The result of [`ReplyParser::parse`].
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub enum ReplyParse {
    /// The reply is incomplete. Read more bytes and call again.
    Incomplete,
    /// A reply was parsed and removed from the buffer.
    Reply(Reply),
    /// The input is malformed. Close the connection; further calls return the same error.
    Invalid(ReplyError),
}

/// An incremental reply parser. It consumes the parts of a large reply as they arrive, so between
/// calls the caller may only append to the buffer.
///
/// ```
/// use bytes::BytesMut;
/// use kontiki_resp::{Reply, ReplyParse, ReplyParser};
///
/// let mut parser = ReplyParser::default();
/// let mut buffer = BytesMut::from("*2\r\n:1\r\n$1\r\nk");
/// assert_eq!(parser.parse(&mut buffer), ReplyParse::Incomplete);
/// buffer.extend_from_slice(b"\r\n");
/// let expect = Reply::Array(vec![Reply::Integer(1), Reply::Bulk("k".into())]);
/// assert_eq!(parser.parse(&mut buffer), ReplyParse::Reply(expect));
/// ```
#[derive(Debug, Default)]
pub struct ReplyParser {
    limits: ReplyLimits,
    /// The stack of unfinished aggregates, outermost first.
    open: Vec<OpenAggregate>,
    /// The bytes and elements of the current top-level reply so far.
    bytes: usize,
    elements: usize,
    /// The offset up to which the buffer contains no line terminator.
    searched: usize,
    /// The kind and length of the string whose header has been read.
    string: Option<(StringKind, usize)>,
    failed: Option<ReplyError>,
}

#[derive(Clone, Copy, Debug)]
enum StringKind {
    Bulk,
    Error,
    Verbatim,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum AggregateKind {
    Array,
    Map,
    Set,
    Push,
    /// Metadata that precedes a reply. It is parsed and discarded.
    Attribute,
}

#[derive(Debug)]
struct OpenAggregate {
    kind: AggregateKind,
    /// The number of elements still expected. A pair counts as two.
    missing: usize,
    items: Vec<Reply>,
}

enum Stop {
    Incomplete,
    Invalid(ReplyError),
}

impl From<ReplyError> for Stop {
    fn from(error: ReplyError) -> Self {
        Self::Invalid(error)
    }
}

/// The maximum capacity preallocated for an aggregate. Beyond it, the list grows as elements
/// arrive.
const ITEMS_RESERVED_MAX: usize = 64;

impl ReplyParser {
    /// Creates a parser for a new stream.
    pub fn new(limits: ReplyLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Parses the next reply from the front of `buffer`.
    pub fn parse(&mut self, buffer: &mut BytesMut) -> ReplyParse {
        if let Some(error) = self.failed {
            return ReplyParse::Invalid(error);
        }
        match self.advance(buffer) {
            Ok(reply) => ReplyParse::Reply(reply),
            Err(Stop::Incomplete) => ReplyParse::Incomplete,
            Err(Stop::Invalid(error)) => {
                self.open = Vec::new();
                self.failed = Some(error);
                ReplyParse::Invalid(error)
            }
        }
    }

    fn advance(&mut self, buffer: &mut BytesMut) -> Result<Reply, Stop> {
        loop {
            let item = match self.string {
                Some((kind, len)) => Some(self.string_body(buffer, kind, len)?),
                None => self.parse_line(buffer)?,
            };
            let done = match item {
                Some(reply) => self.push_element(reply),
                // An empty aggregate is complete after its header.
                None => self.close_empty(),
            };
            if let Some(reply) = done {
                self.bytes = 0;
                self.elements = 0;
                return Ok(reply);
            }
        }
    }

    /// Parses a line. Returns a complete reply, or `None` for the header of a string or an
    /// aggregate.
    fn parse_line(&mut self, buffer: &mut BytesMut) -> Result<Option<Reply>, Stop> {
        let Some(&kind) = buffer.first() else { return Err(Stop::Incomplete) };
        if !b"+-:$*_,#(%~>|!=".contains(&kind) {
            return Err(ReplyError::UnknownType(kind).into());
        }
        let newline = buffer[self.searched..].iter().position(|byte| *byte == b'\n');
        let Some(newline) = newline.map(|offset| self.searched + offset) else {
            self.searched = buffer.len();
            self.check_size(buffer.len())?;
            return Err(Stop::Incomplete);
        };
        self.searched = 0;
        self.count_bytes(newline + 1)?;
        let line = buffer.split_to(newline + 1).freeze();
        let [_, text @ .., b'\r', b'\n'] = &line[..] else {
            return Err(ReplyError::Malformed(kind).into());
        };
        let text = line.slice_ref(text);
        Ok(Some(match kind {
            b'+' => Reply::Simple(text),
            b'-' => Reply::Error(text),
            b':' => Reply::Integer(parse_signed(&text).ok_or(ReplyError::Malformed(kind))?),
            b'_' if text.is_empty() => Reply::Null,
            b'#' if text == "t" => Reply::Boolean(true),
            b'#' if text == "f" => Reply::Boolean(false),
            b',' => Reply::Double(parse_double(&text).ok_or(ReplyError::Malformed(kind))?),
            b'(' if is_big_number(&text) => Reply::BigNumber(text),
            b'$' | b'*' if text == "-1" => Reply::Null,
            b'$' => return self.begin_string(StringKind::Bulk, kind, &text),
            b'!' => return self.begin_string(StringKind::Error, kind, &text),
            b'=' => return self.begin_string(StringKind::Verbatim, kind, &text),
            b'*' => return self.begin_aggregate(AggregateKind::Array, 1, kind, &text),
            b'%' => return self.begin_aggregate(AggregateKind::Map, 2, kind, &text),
            b'~' => return self.begin_aggregate(AggregateKind::Set, 1, kind, &text),
            b'>' => return self.begin_aggregate(AggregateKind::Push, 1, kind, &text),
            b'|' => return self.begin_aggregate(AggregateKind::Attribute, 2, kind, &text),
            _ => return Err(ReplyError::Malformed(kind).into()),
        }))
    }

    fn begin_string(
        &mut self,
        kind: StringKind,
        byte: u8,
        text: &[u8],
    ) -> Result<Option<Reply>, Stop> {
        let len = parse_length(text).ok_or(ReplyError::Malformed(byte))?;
        // Reject an oversized string before its bytes arrive.
        self.check_size(len)?;
        self.string = Some((kind, len));
        Ok(None)
    }

    fn string_body(
        &mut self,
        buffer: &mut BytesMut,
        kind: StringKind,
        len: usize,
    ) -> Result<Reply, Stop> {
        if buffer.len() < len + 2 {
            return Err(Stop::Incomplete);
        }
        self.count_bytes(len + 2)?;
        self.string = None;
        let mut text = buffer.split_to(len).freeze();
        let end = buffer.split_to(2);
        Ok(match kind {
            _ if end != "\r\n" => return Err(ReplyError::Malformed(b'$').into()),
            StringKind::Bulk => Reply::Bulk(text),
            StringKind::Error => Reply::Error(text),
            StringKind::Verbatim => {
                let [a, b, c, b':', ..] = text[..] else {
                    return Err(ReplyError::Malformed(b'=').into());
                };
                text.advance(4);
                Reply::Verbatim { format: [a, b, c], text }
            }
        })
    }

    fn begin_aggregate(
        &mut self,
        kind: AggregateKind,
        items_per_entry: usize,
        byte: u8,
        text: &[u8],
    ) -> Result<Option<Reply>, Stop> {
        let len = parse_length(text).ok_or(ReplyError::Malformed(byte))?;
        let missing = len.checked_mul(items_per_entry).ok_or(ReplyError::TooManyElements)?;
        self.elements = self.elements.saturating_add(missing);
        if self.elements > self.limits.elements_max {
            return Err(ReplyError::TooManyElements.into());
        }
        if self.open.len() >= self.limits.depth_max {
            return Err(ReplyError::TooDeep.into());
        }
        self.open.push(OpenAggregate {
            kind,
            missing,
            items: Vec::with_capacity(missing.min(ITEMS_RESERVED_MAX)),
        });
        Ok(None)
    }

    /// Adds a complete element to its parent. Returns the top-level reply if that completes it.
    fn push_element(&mut self, mut reply: Reply) -> Option<Reply> {
        loop {
            let Some(parent) = self.open.last_mut() else { return Some(reply) };
            if parent.kind != AggregateKind::Attribute {
                parent.items.push(reply);
            }
            parent.missing -= 1;
            if parent.missing > 0 {
                return None;
            }
            reply = self.open.pop()?.finish()?;
        }
    }

    fn close_empty(&mut self) -> Option<Reply> {
        match self.open.last() {
            Some(open) if open.missing == 0 && self.string.is_none() => {
                let reply = self.open.pop()?.finish()?;
                self.push_element(reply)
            }
            _ => None,
        }
    }

    fn check_size(&self, extra_bytes: usize) -> Result<(), Stop> {
        match self.bytes.saturating_add(extra_bytes) > self.limits.bytes_max {
            true => Err(ReplyError::TooManyBytes.into()),
            false => Ok(()),
        }
    }

    fn count_bytes(&mut self, bytes: usize) -> Result<(), Stop> {
        self.check_size(bytes)?;
        self.bytes += bytes;
        Ok(())
    }
}

impl OpenAggregate {
    /// Converts the aggregate to a reply. Returns `None` for an attribute, which is not an element
    /// of its parent.
    fn finish(self) -> Option<Reply> {
        Some(match self.kind {
            AggregateKind::Array => Reply::Array(self.items),
            AggregateKind::Set => Reply::Set(self.items),
            AggregateKind::Push => Reply::Push(self.items),
            AggregateKind::Map => {
                let mut items = self.items.into_iter();
                let pairs = std::iter::from_fn(|| Some((items.next()?, items.next()?)));
                Reply::Map(pairs.collect())
            }
            AggregateKind::Attribute => return None,
        })
    }
}

fn parse_length(text: &[u8]) -> Option<usize> {
    usize::try_from(parse_integer(text)?).ok()
}

/// Parses an integer with the optional plus sign that RESP allows.
fn parse_signed(text: &[u8]) -> Option<i64> {
    match text {
        [b'+', digits @ ..] if !digits.starts_with(b"-") => parse_integer(digits),
        text => parse_integer(text),
    }
}

fn parse_double(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn is_big_number(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests;
