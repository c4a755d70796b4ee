//! Retries with failover and exponential backoff.

use std::time::{Duration, Instant};

use kontiki_net::{Failure, FailureCode, Outcome, never_sent};
use kontiki_types::Slot;
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status};

use crate::error::{Error, Reason};
use crate::nodes::{NodeChannel, NodePool};
use crate::options::Options;

/// Initial backoff. Doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(5);

/// Maximum backoff. A failover takes a few hundred milliseconds.
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The retry decision after a failed attempt.
enum RetryVerdict {
    /// Fail the call.
    Fail(Error),
    /// Retry on another node.
    Retry {
        /// Whether this attempt may have been applied.
        maybe_applied: bool,
        reason: Reason,
        message: String,
    },
}

/// The retry safety of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// Read-only or idempotent.
    Idempotent,
    /// Deduplicated by its request id.
    Deduplicated,
    /// Not deduplicated, so never retried once it may have been applied.
    AtMostOnce,
    /// Idempotent, but never retried, since the caller chooses the next node.
    Probe,
}

impl CallKind {
    fn is_idempotent(self) -> bool {
        matches!(self, Self::Idempotent | Self::Probe)
    }
}

/// Sends a request to the leader of `slot`. After each failure, backs off and retries on another
/// node.
///
/// Invariant: once an attempt may have been applied, the call ends with the store's response for
/// its request id, or with [`Error::Unknown`].
pub(crate) async fn retry<R, T, F>(
    nodes: &NodePool,
    options: &Options,
    kind: CallKind,
    slot: Option<Slot>,
    request: R,
    attempt: impl Fn(NodeChannel, R) -> F,
) -> Result<T, Error>
where
    R: Clone,
    F: Future<Output = Result<Response<T>, Status>>,
{
    // This function is compiled for every RPC, so the decisions are in `Attempts`.
    let mut attempts = Attempts::new(nodes, options, kind, slot);
    loop {
        let sent = attempt(attempts.node.clone(), request.clone());
        let status = match timeout(attempts.time_limit(), sent).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => Some(status),
            Err(_) => None,
        };
        attempts.back_off(status).await?;
    }
}

/// The state of a call between its attempts.
struct Attempts<'a> {
    nodes: &'a NodePool,
    options: &'a Options,
    kind: CallKind,
    start: Instant,
    /// The target of the current attempt, and its index in `nodes`.
    node: NodeChannel,
    node_index: usize,
    attempt_timeout: Duration,
    backoff: Duration,
    /// Whether any attempt may have been applied.
    maybe_applied: bool,
}

impl<'a> Attempts<'a> {
    fn new(nodes: &'a NodePool, options: &'a Options, kind: CallKind, slot: Option<Slot>) -> Self {
        // Nothing is gained by abandoning an attempt that cannot be retried.
        let attempt_timeout =
            if kind == CallKind::AtMostOnce { options.timeout } else { options.attempt_timeout };
        let (node_index, node) = nodes.leader(slot);
        let (start, backoff, maybe_applied) = (Instant::now(), BACKOFF_MIN, false);
        Self {
            nodes,
            options,
            kind,
            start,
            node,
            node_index,
            attempt_timeout,
            backoff,
            maybe_applied,
        }
    }

    fn time_limit(&self) -> Duration {
        self.attempt_timeout.min(self.options.timeout.saturating_sub(self.start.elapsed()))
    }

    /// Prepares the next attempt, or fails the call. `status` is `None` after a timeout.
    async fn back_off(&mut self, status: Option<Status>) -> Result<(), Error> {
        self.record_failure(status)?;
        sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        self.attempt_timeout = self.attempt_timeout.saturating_mul(2);
        (self.node_index, self.node) = self.nodes.preferred();
        Ok(())
    }

    fn record_failure(&mut self, status: Option<Status>) -> Result<(), Error> {
        let Self { nodes, options, kind, .. } = *self;
        let verdict = match status {
            Some(status) => classify(&status, kind, self.maybe_applied),
            None => RetryVerdict::Retry {
                maybe_applied: !kind.is_idempotent(),
                reason: FailureCode::Timeout,
                message: "no answer".to_owned(),
            },
        };
        let (reason, message) = match verdict {
            RetryVerdict::Fail(error) => return Err(error),
            RetryVerdict::Retry { maybe_applied, reason, message } => {
                self.maybe_applied |= maybe_applied;
                (reason, format!("{message} ({})", self.node.address))
            }
        };
        if !self.maybe_applied && nodes.is_single() && is_permanent(&message) {
            return Err(Error::MayRetry { reason, message });
        }
        nodes.mark_failed(self.node_index);
        if kind == CallKind::Probe {
            return Err(Error::MayRetry { reason, message });
        }
        if self.maybe_applied && kind == CallKind::AtMostOnce {
            return Err(Error::Unknown { reason, message });
        }
        if self.start.elapsed() + self.backoff >= options.timeout {
            let message = format!("timed out after {:?}, last error: {message}", options.timeout);
            return Err(match self.maybe_applied {
                true => Error::Unknown { reason, message },
                false => Error::MayRetry { reason, message },
            });
        }
        Ok(())
    }
}

fn classify(status: &Status, kind: CallKind, maybe_applied: bool) -> RetryVerdict {
    let Some(failure) = Failure::from_status(status) else {
        return classify_transport(status, kind);
    };
    // The store checks for a completion record before comparing versions, so a mismatch proves that
    // no earlier attempt was applied.
    let is_conclusive = failure.code == FailureCode::VersionMismatch;
    match (failure.outcome, failure.code) {
        (Outcome::NotApplied, _) if maybe_applied && !is_conclusive => {
            RetryVerdict::Fail(Error::Unknown {
                reason: failure.code,
                message: format!(
                    "an attempt got no response, and its retry was rejected: {}",
                    failure.message
                ),
            })
        }
        (Outcome::NotApplied, _)
        | (Outcome::Unknown, FailureCode::Invalid)
        | (_, FailureCode::Expired | FailureCode::StampReused | FailureCode::VersionMismatch) => {
            RetryVerdict::Fail(Error::from_failure(failure))
        }
        (outcome, reason) => RetryVerdict::Retry {
            maybe_applied: outcome != Outcome::MayRetry && !kind.is_idempotent(),
            reason,
            message: failure.message,
        },
    }
}

/// Classifies a transport-level status, one that no Kontiki node produced.
fn classify_transport(status: &Status, kind: CallKind) -> RetryVerdict {
    let sent = !kind.is_idempotent() && !never_sent(status);
    let message = match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    };
    let message = with_causes(message, status);
    match status.code() {
        // Permanent errors: the message is too large, or the peer is not a Kontiki node.
        Code::OutOfRange | Code::Unimplemented if sent => {
            RetryVerdict::Fail(Error::Unknown { reason: FailureCode::Invalid, message })
        }
        Code::OutOfRange | Code::Unimplemented => {
            RetryVerdict::Fail(Error::not_applied(FailureCode::Invalid, message))
        }
        _ => RetryVerdict::Retry { maybe_applied: sent, reason: FailureCode::NoLeader, message },
    }
}

/// Returns whether a connection error is permanent: only one side uses TLS, or the certificate is
/// untrusted. Other nodes may still work.
fn is_permanent(message: &str) -> bool {
    let reasons = ["invalid peer certificate", "InvalidContentType", "frame with invalid size"];
    reasons.iter().any(|reason| message.contains(reason))
}

fn with_causes(mut text: String, status: &Status) -> String {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn call_that_cannot_be_retried_outlasts_the_attempt_timeout() {
        let options = Options { attempt_timeout: Duration::from_millis(1), ..Options::default() };
        let nodes = NodePool::new(["127.0.0.1:1"], &options).unwrap();
        let slow = |_, ()| async {
            sleep(Duration::from_millis(50)).await;
            Ok(Response::new(7))
        };
        assert_eq!(retry(&nodes, &options, CallKind::AtMostOnce, None, (), slow).await.unwrap(), 7);
    }
}
