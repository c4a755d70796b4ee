//! The server-side request parser.

use bytes::{Buf, Bytes, BytesMut};

use crate::{ProtocolError, inline, parse_integer};

/// Size limits for one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// The maximum number of arguments, including the command name. Default 1,048,576.
    pub args_max: usize,
    /// The maximum size of one argument. Default 16 MiB, which exceeds the store's largest value,
    /// so that a slightly oversized value gets the store's error instead of a disconnect. The
    /// payload of `RESTORE`, a whole collection, is limited only by `request_bytes_max`.
    pub bulk_bytes_max: usize,
    /// The maximum size of a request, including headers. Default 64 MiB.
    pub request_bytes_max: usize,
    /// The maximum length of an inline command or a header line. Default 64 KiB, as in Redis.
    pub line_bytes_max: usize,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            args_max: 1 << 20,
            bulk_bytes_max: 16 << 20,
            request_bytes_max: 64 << 20,
            line_bytes_max: 64 << 10,
        }
    }
}

/// The argument limit for unauthenticated clients, as in Redis 7.0.
const UNAUTHENTICATED_ARGS_MAX: usize = 10;

/// The argument size limit for unauthenticated clients, as in Redis 7.0.
const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16_384;

/// The result of [`RequestParser::parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum RequestParse {
    /// The request is incomplete. Read more bytes and call again.
    Incomplete,
    /// A request with at least one argument was moved from the buffer to `args`.
    Request,
    /// The input is malformed. Send this error and close the connection; further calls return the
    /// same error.
    Invalid(ProtocolError),
}

/// Returns whether a request is a line of an HTTP request. The server must then close the
/// connection: a web page or a webhook could otherwise have the body executed as inline commands.
pub fn is_http_request(args: &[Bytes]) -> bool {
    args.first().is_some_and(|name| {
        name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
    })
}

/// An incremental parser for requests, which are arrays of bulk strings or inline commands.
///
/// The parser remembers its position, so between calls the caller may only append to the buffer.
///
/// ```
/// use bytes::BytesMut;
/// use kontiki_resp::{RequestParse, RequestParser};
///
/// let mut parser = RequestParser::default();
/// let mut buffer = BytesMut::from("*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPI");
/// let mut args = Vec::new();
/// assert_eq!(parser.parse(&mut buffer, &mut args), RequestParse::Request);
/// assert_eq!(args, ["GET", "k"]);
/// assert_eq!(parser.parse(&mut buffer, &mut args), RequestParse::Incomplete);
/// buffer.extend_from_slice(b"NG\r\n");
/// assert_eq!(parser.parse(&mut buffer, &mut args), RequestParse::Request);
/// assert_eq!(args, ["PING"]);
/// ```
#[derive(Debug, Default)]
pub struct RequestParser {
    limits: RequestLimits,
    /// Whether the client has yet to authenticate.
    unauthenticated: bool,
    state: ParserState,
    /// The offset up to which headers and complete arguments have been parsed.
    pos: usize,
    /// The offset up to which the current line has no terminator. Invariant: `at <= searched`, or
    /// it is unused.
    searched: usize,
    /// The buffer positions of the arguments parsed so far.
    spans: Vec<Span>,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    len: usize,
}

#[derive(Clone, Copy, Debug, Default)]
enum ParserState {
    /// Before the first byte of a request.
    #[default]
    Start,
    /// In an array, with `missing` arguments left. The next header starts at `at`.
    Header { missing: usize },
    /// In an array, at an argument of `len` bytes that starts at `at`. `missing` includes it.
    Body { missing: usize, len: usize },
    /// The stream is malformed.
    Failed(ProtocolError),
}

/// The reason why parsing stopped: more input is needed, or the input is invalid.
enum Stop {
    Incomplete,
    Invalid(ProtocolError),
}

impl From<ProtocolError> for Stop {
    fn from(error: ProtocolError) -> Self {
        Self::Invalid(error)
    }
}

/// The span list capacity retained between requests. A larger list is freed.
const SPANS_RETAINED_MAX: usize = 1024;

impl RequestParser {
    /// Creates a parser for a new stream, whose client is initially treated as authenticated.
    pub fn new(limits: RequestLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Sets whether the client is authenticated. If not, its requests are limited to 10 arguments
    /// of 16,384 bytes, as in Redis 7.0. Takes effect from the next header.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.unauthenticated = !authenticated;
    }

    /// Returns the number of bytes still missing from the current argument, including its
    /// terminator, or zero between arguments. Use it as a hint for the next read. It is within the
    /// limits, but the client controls it, so reserve only a bounded part.
    pub fn bytes_missing(&self, buffer: &[u8]) -> usize {
        match self.state {
            ParserState::Body { len, .. } => (self.pos + len + 2).saturating_sub(buffer.len()),
            _ => 0,
        }
    }

    /// Estimates the size of the incomplete request in `buffer`, assuming that the arguments to come
    /// are like those so far. It is exact within the last argument. The client controls it too.
    pub fn expected_bytes(&self, buffer: &[u8]) -> usize {
        let (known, to_come) = match self.state {
            ParserState::Header { missing } => (self.spans.len(), missing),
            ParserState::Body { missing, .. } => (self.spans.len() + 1, missing.saturating_sub(1)),
            ParserState::Start | ParserState::Failed(_) => (0, 0),
        };
        let bytes = buffer.len() + self.bytes_missing(buffer);
        bytes.saturating_add((bytes / known.max(1)).saturating_mul(to_come))
    }

    /// Parses the next request from the front of `buffer`, and replaces the contents of `args` with
    /// its arguments.
    pub fn parse(&mut self, buffer: &mut BytesMut, args: &mut Vec<Bytes>) -> RequestParse {
        args.clear();
        if matches!(self.state, ParserState::Start) {
            if buffer.is_empty() {
                return RequestParse::Incomplete;
            }
            if self.skip_plain_request(buffer).is_some() {
                self.split_request(buffer, args);
                return RequestParse::Request;
            }
        }
        match self.advance(buffer, args) {
            Ok(()) => RequestParse::Request,
            Err(Stop::Incomplete) => RequestParse::Incomplete,
            Err(Stop::Invalid(error)) => {
                args.clear();
                self.state = ParserState::Failed(error);
                RequestParse::Invalid(error)
            }
        }
    }

    #[inline(never)]
    fn advance(&mut self, buffer: &mut BytesMut, args: &mut Vec<Bytes>) -> Result<(), Stop> {
        // Empty requests (a blank line, `*0`, `*-1`) are skipped without a reply.
        while args.is_empty() {
            match self.state {
                ParserState::Start if buffer.is_empty() => return Err(Stop::Incomplete),
                ParserState::Start if buffer[0] == b'*' => self.array_header(buffer)?,
                ParserState::Start => self.inline(buffer, args)?,
                ParserState::Header { missing } => self.bulk_header(buffer, missing)?,
                ParserState::Body { missing, len } => self.bulk_body(buffer, missing, len)?,
                ParserState::Failed(error) => return Err(error.into()),
            }
            if let ParserState::Header { missing: 0 } = self.state {
                self.split_request(buffer, args);
            }
        }
        Ok(())
    }

    /// The fast path, for complete arguments with short headers. At anything else, including every
    /// error, it returns `None`, and the general path continues from there.
    fn skip_plain_request(&mut self, buffer: &[u8]) -> Option<()> {
        let RequestLimits { args_max, bulk_bytes_max, request_bytes_max, line_bytes_max } =
            self.limits;
        let buffer = &buffer[..buffer.len().min(request_bytes_max)];
        let (mut missing, mut rest) = short_header(b'*', buffer)?;
        if self.unauthenticated || missing > args_max || line_bytes_max <= SHORT_DIGITS_MAX {
            return None;
        }
        while missing > 0
            && let Some((len, body)) = short_header(b'$', rest)
            && let Some(after) = body.get(len + 2..).filter(|_| len <= bulk_bytes_max)
        {
            self.spans.push(Span { start: buffer.len() - body.len(), len });
            (missing, rest) = (missing - 1, after);
        }
        self.transition(buffer.len() - rest.len(), ParserState::Header { missing });
        (missing == 0).then_some(())
    }

    fn array_header(&mut self, buffer: &[u8]) -> Result<(), Stop> {
        let (count, next) = self.parse_header(buffer, ProtocolError::MultibulkCountTooBig)?;
        let count = count.ok_or(ProtocolError::InvalidMultibulkLength)?;
        // A negative count is an empty request.
        let missing = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
        if missing > self.limits.args_max {
            return Err(ProtocolError::InvalidMultibulkLength.into());
        }
        if self.unauthenticated && missing > UNAUTHENTICATED_ARGS_MAX {
            return Err(ProtocolError::UnauthenticatedMultibulkLength.into());
        }
        self.transition(next, ParserState::Header { missing });
        Ok(())
    }

    fn bulk_header(&mut self, buffer: &[u8], missing: usize) -> Result<(), Stop> {
        match buffer.get(self.pos) {
            Some(b'$') => {}
            // Redis checks the type only once the line is complete, but returns the same error.
            Some(other) => return Err(ProtocolError::ExpectedBulk(*other).into()),
            None => return Err(Stop::Incomplete),
        }
        let (len, next) = self.parse_header(buffer, ProtocolError::BulkCountTooBig)?;
        let len = len
            .and_then(|len| usize::try_from(len).ok())
            .filter(|len| *len <= self.bulk_bytes_max(buffer))
            .ok_or(ProtocolError::InvalidBulkLength)?;
        if self.unauthenticated && len > UNAUTHENTICATED_BULK_BYTES_MAX {
            return Err(ProtocolError::UnauthenticatedBulkLength.into());
        }
        self.transition(next, ParserState::Body { missing, len });
        // Reject an oversized request before its bytes arrive.
        if self.pos + len + 2 > self.limits.request_bytes_max {
            return Err(ProtocolError::RequestTooBig.into());
        }
        Ok(())
    }

    /// Returns the maximum size of the next argument.
    fn bulk_bytes_max(&self, buffer: &[u8]) -> usize {
        match self.spans[..] {
            [name, _, _] if buffer[name.start..][..name.len].eq_ignore_ascii_case(b"restore") => {
                self.limits.request_bytes_max
            }
            _ => self.limits.bulk_bytes_max,
        }
    }

    fn bulk_body(&mut self, buffer: &[u8], missing: usize, len: usize) -> Result<(), Stop> {
        // Like Redis, skip the two terminator bytes without checking them.
        if buffer.len() < self.pos + len + 2 {
            return Err(Stop::Incomplete);
        }
        self.spans.push(Span { start: self.pos, len });
        self.transition(self.pos + len + 2, ParserState::Header { missing: missing - 1 });
        Ok(())
    }

    fn inline(&mut self, buffer: &mut BytesMut, args: &mut Vec<Bytes>) -> Result<(), Stop> {
        let Some(end) = self.find(buffer, b'\n', ProtocolError::InlineTooBig)? else {
            return Err(Stop::Incomplete);
        };
        let line = buffer.split_to(end).freeze();
        buffer.advance(1);
        self.reset();
        let line = match line.last() {
            Some(b'\r') => line.slice(..end - 1),
            _ => line,
        };
        Ok(inline::split(&line, args)?)
    }

    /// Parses the header line at `at`, whose first byte is its type. Returns its number, or `None`
    /// if that is invalid, and the offset after the line.
    fn parse_header(
        &mut self,
        buffer: &[u8],
        too_long: ProtocolError,
    ) -> Result<(Option<i64>, usize), Stop> {
        let end = self.find(buffer, b'\r', too_long)?;
        match end {
            // Like Redis, accept any byte in place of the line feed.
            Some(end) if end + 1 < buffer.len() => {
                Ok((parse_integer(&buffer[self.pos + 1..end]), end + 2))
            }
            _ => Err(Stop::Incomplete),
        }
    }

    /// Finds `byte` at or after `at`, without rescanning bytes that were already searched.
    fn find(
        &mut self,
        buffer: &[u8],
        byte: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, Stop> {
        let from = self.searched.max(self.pos);
        let end = buffer[from..].iter().position(|b| *b == byte).map(|offset| from + offset);
        let line_end = end.unwrap_or(buffer.len());
        if line_end - self.pos > self.limits.line_bytes_max {
            return Err(too_long.into());
        }
        self.searched = line_end;
        Ok(end)
    }

    fn transition(&mut self, pos: usize, state: ParserState) {
        self.pos = pos;
        self.state = state;
    }

    /// Splits a complete request off the buffer, and slices its arguments.
    #[inline(always)]
    fn split_request(&mut self, buffer: &mut BytesMut, args: &mut Vec<Bytes>) {
        let mut request = buffer.split_to(self.pos).freeze();
        if let Some((last, others)) = self.spans.split_last() {
            for &Span { start, len } in others {
                args.push(request.slice(start..start + len));
            }
            // The last argument takes over the reference, which saves two atomic operations.
            request.advance(last.start);
            request.truncate(last.len);
            args.push(request);
        }
        self.spans.clear();
        self.reset();
    }

    fn reset(&mut self) {
        self.state = ParserState::Start;
        self.pos = 0;
        self.searched = 0;
        if self.spans.capacity() > SPANS_RETAINED_MAX {
            self.spans = Vec::new();
        }
    }
}

/// The most digits in a header of the fast path.
const SHORT_DIGITS_MAX: usize = 6;

/// Parses a header with a small positive number, and returns it with the bytes after the line.
#[inline(always)]
fn short_header(kind: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (mut number, mut rest) = match bytes {
        [first, digit @ b'1'..=b'9', rest @ ..] if *first == kind => {
            (usize::from(digit - b'0'), rest)
        }
        _ => return None,
    };
    for _ in 0..SHORT_DIGITS_MAX {
        match rest {
            [b'\r', _, after @ ..] => return Some((number, after)),
            [digit @ b'0'..=b'9', after @ ..] => {
                (number, rest) = (10 * number + usize::from(digit - b'0'), after);
            }
            _ => break,
        }
    }
    None
}

#[cfg(test)]
mod tests;
