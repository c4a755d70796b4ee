//! Graceful shutdown: a node transfers its leaderships, drains its connections, and sends its last
//! pub/sub messages. Each phase has a timeout.

use std::time::Duration;

use kontiki_types::Instant;
use tracing::{info, warn};

use crate::context::Context;
use crate::output::{Notice, ShutdownPhase};

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The time allowed for sending the last pub/sub messages, since the peer transport drops its
/// queues at shutdown.
const FLUSH_TIME: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Shutdown {
    pub(crate) phase: ShutdownPhase,
    deadline: Instant,
    pub(crate) is_drained: bool,
}

impl Shutdown {
    pub(crate) fn start(&mut self, context: &mut Context) {
        if self.phase == ShutdownPhase::Running {
            context.core.retire();
            self.enter(context, ShutdownPhase::Transferring, TRANSFER_TIMEOUT);
        }
    }

    /// Advances the shutdown. `has_published` is whether a local client has published a message.
    pub(crate) fn poll(&mut self, context: &mut Context, has_published: bool) -> Instant {
        loop {
            let is_late = self.deadline <= context.now;
            match self.phase {
                ShutdownPhase::Running | ShutdownPhase::Done => return Instant::MAX,
                ShutdownPhase::Transferring if is_late || context.core.has_retired() => {
                    if !context.core.has_retired() {
                        warn!("leadership transfer incomplete at shutdown");
                    }
                    self.enter(context, ShutdownPhase::Draining, DRAIN_TIMEOUT);
                }
                ShutdownPhase::Draining if is_late || self.is_drained => {
                    if !self.is_drained {
                        info!("connection drain timed out; closing the remaining connections");
                    }
                    let time = if has_published { FLUSH_TIME } else { Duration::ZERO };
                    self.enter(context, ShutdownPhase::Flushing, time);
                }
                ShutdownPhase::Flushing if is_late => {
                    self.enter(context, ShutdownPhase::Done, Duration::ZERO);
                }
                _ => return self.deadline,
            }
        }
    }

    fn enter(&mut self, context: &mut Context, phase: ShutdownPhase, timeout: Duration) {
        (self.phase, self.deadline) = (phase, context.now + timeout);
        context.notify(Notice::Shutdown(phase));
    }
}
