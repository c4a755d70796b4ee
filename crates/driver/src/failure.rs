//! The conversion of the core's answers to the results of native calls.

use kontiki_commands::command::import::{LOADING, LOADING_LINE};
use kontiki_net::{Failure as NetFailure, FailureCode};
use kontiki_routing::{Failure, Response};
use kontiki_types::LogTime;
use kontiki_values::Reply;

/// Returns the reply of a successful request.
///
/// # Errors
/// The request has failed, or its reply is an error.
pub fn answer_to_reply(answer: Response, log_time: LogTime) -> Result<Reply, NetFailure> {
    match answer {
        Response::Reply(reply) if reply == LOADING => {
            Err(NetFailure::may_retry(FailureCode::NoLeader, LOADING_LINE).at(log_time.0))
        }
        Response::Reply(Reply::Error(line)) => {
            let line = String::from_utf8_lossy(&line).into_owned();
            Err(NetFailure::not_applied(FailureCode::Invalid, line).at(log_time.0))
        }
        Response::Reply(reply) => Ok(reply),
        Response::Failed(failure) => Err(to_net_failure(failure).at(log_time.0)),
    }
}

pub fn to_net_failure(failure: Failure) -> NetFailure {
    let line = failure.line();
    // Strip the Redis error code.
    let message = line.split_once(' ').map_or(line, |(_, text)| text);
    match failure {
        Failure::Unavailable => NetFailure::may_retry(FailureCode::NoLeader, message),
        Failure::Overloaded => NetFailure::may_retry(FailureCode::Overloaded, message),
        Failure::StorageFull | Failure::OutOfMemory => {
            NetFailure::may_retry(FailureCode::StorageFull, message)
        }
        Failure::TooLarge => NetFailure::not_applied(FailureCode::TooLarge, message),
        Failure::NumberReused => NetFailure::not_applied(FailureCode::StampReused, message),
        Failure::Unknown => NetFailure::unknown(FailureCode::Timeout, message),
        Failure::Superseded => NetFailure::unknown(FailureCode::Conflict, message),
        Failure::ReplyTooLarge => NetFailure::unknown(FailureCode::TooLarge, message),
        Failure::NotHere | Failure::StaleRights => {
            NetFailure::may_retry(FailureCode::NoLeader, message)
        }
    }
}
