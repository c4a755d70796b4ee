//! Error replies.

use bytes::Bytes;
use kontiki_routing::Answer;
use kontiki_values::Reply;

pub(crate) fn error(line: &str) -> Reply {
    Reply::Error(Bytes::copy_from_slice(line.as_bytes()))
}

pub(crate) fn into_reply(answer: Answer) -> Reply {
    match answer {
        Answer::Reply(reply) => reply,
        Answer::Failed(failure) => error(failure.line()),
    }
}
