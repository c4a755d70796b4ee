//! A sans-IO codec for the Redis serialization protocol (RESP2 and RESP3), for servers and clients.
//!
//! A server has one [`RequestParser`] per connection, which parses the read buffer into lists of
//! byte strings, and writes replies with an [`Encoder`]. A client (benchmarks, tests, the CLI)
//! reads replies with a [`ReplyParser`].
//!
//! Invariants
//! - *Incremental*: the requests, replies and errors do not depend on how the input is fragmented.
//!   Parsing takes linear time, even if the bytes arrive one at a time.
//! - *Bounded*: no memory is reserved for a length that the peer merely announces. Memory use is at
//!   most a constant factor of the bytes received, which are limited ([`RequestLimits`],
//!   [`ReplyLimits`]). Nested replies use a heap-allocated stack of limited depth, never recursion.
//! - *No panic* on any input. Errors are permanent: the stream has lost its framing, so the parser
//!   keeps returning the error and the connection must be closed.
//! - *Zero copy*: arguments and bulk strings are slices of the read buffer. A slice keeps the whole
//!   buffer alive, so copy any that are stored for long.
//!
//! The grammar and the error messages match Redis 7.0, with three deliberate differences: requests
//! have a total size limit ([`RequestLimits::request_bytes_max`]), the line limit does not depend
//! on fragmentation, and a NUL in an inline command is an ordinary byte (Redis waits forever).
//!
//! Not supported: RESP3 streamed strings and aggregates, which no Redis server sends.
//! [`ReplyParser`] parses attributes and discards them.

mod encode;
mod error;
mod inline;
mod number;
mod reply;
mod request;

pub use encode::{Encoder, Protocol, encode_request};
pub use error::{ProtocolError, ReplyError};
pub use number::{format_integer, parse_integer};
pub use reply::{Reply, ReplyLimits, ReplyParse, ReplyParser};
pub use request::{RequestLimits, RequestParse, RequestParser, is_http_request};
