//! Error replies.

use bytes::Bytes;
use kontiki_routing::Response;
use kontiki_values::Reply;

pub(crate) fn error(line: &str) -> Reply {
    Reply::Error(Bytes::copy_from_slice(line.as_bytes()))
}

pub(crate) fn into_reply(answer: Response) -> Reply {
    match answer {
        Response::Reply(reply) => reply,
        Response::Failed(failure) => error(failure.line()),
    }
}
