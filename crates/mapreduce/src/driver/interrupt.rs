//! Job cancellation on Ctrl-C, SIGTERM and terminal hangup.
//!
//! The first signal asks the job to kill its commands and clean up. After a timeout or a second
//! signal, the process exits immediately. The next run with the same output directory removes any
//! leftovers.

use std::time::Duration;
use std::{fmt, io};

use kontiki_platform::process::ignores_signal;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::runtime::spawn_thread;

/// Time that a job gets to clean up.
pub const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The error of a job that was interrupted by this signal.
#[derive(Debug, Clone, Copy)]
pub struct Interrupted(i32);

impl Interrupted {
    /// Returns the exit code by shell convention: 130 for Ctrl-C, 143 for SIGTERM.
    pub fn exit_code(self) -> u8 {
        u8::try_from(128 + self.0).unwrap_or(1)
    }
}

impl fmt::Display for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [(1, "SIGHUP"), (2, "SIGINT"), (15, "SIGTERM")];
        let name = names.into_iter().find(|(number, _)| *number == self.0);
        write!(f, "interrupted by {}", name.map_or("a signal", |(_, name)| name))
    }
}

impl std::error::Error for Interrupted {}

/// A signal listener, active until the process exits.
#[derive(Debug)]
pub struct Interrupt(watch::Receiver<i32>);

impl Interrupt {
    /// Calls `on_signal` on a dedicated thread at the first signal. Exits the process after
    /// `grace`, or at a second signal.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub fn listen(grace: Duration, on_signal: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let failed = |error| io::Error::other(format!("cannot listen for signals: {error}"));
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let mut signals = {
            let _guard = runtime.enter();
            Signals::open().map_err(failed)?
        };
        let (sender, caught) = watch::channel(0);
        let listener = move || {
            let first = runtime.block_on(signals.next());
            sender.send_replace(first);
            on_signal();
            let _ = runtime.block_on(async { tokio::time::timeout(grace, signals.next()).await });
            std::process::exit(Interrupted(first).exit_code().into())
        };
        spawn_thread("signals".into(), listener).map_err(failed)?;
        Ok(Self(caught))
    }

    /// Returns the interruption error, if a signal has arrived.
    pub fn caught(&self) -> Option<Interrupted> {
        Some(*self.0.borrow()).filter(|signal| *signal != 0).map(Interrupted)
    }

    /// Completes once a signal has arrived.
    pub async fn arrived(&self) {
        let _ = self.0.clone().wait_for(|signal| *signal != 0).await;
    }
}

/// The signals that cancel a job. Signals that were ignored at startup, as under `nohup` or in a
/// shell's background job, stay ignored.
struct Signals {
    hangup: Option<Signal>,
    interrupt: Option<Signal>,
    terminate: Option<Signal>,
}

impl Signals {
    fn open() -> std::io::Result<Self> {
        let open = |kind: SignalKind| {
            (!ignores_signal(kind.as_raw_value())).then(|| signal(kind)).transpose()
        };
        Ok(Self {
            hangup: open(SignalKind::hangup())?,
            interrupt: open(SignalKind::interrupt())?,
            terminate: open(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) -> i32 {
        let number = tokio::select! {
            () = wait_for_signal(&mut self.hangup) => SignalKind::hangup(),
            () = wait_for_signal(&mut self.interrupt) => SignalKind::interrupt(),
            () = wait_for_signal(&mut self.terminate) => SignalKind::terminate(),
        };
        number.as_raw_value()
    }
}

async fn wait_for_signal(signal: &mut Option<Signal>) {
    let received = match signal {
        Some(signal) => signal.recv().await,
        None => None,
    };
    if received.is_none() {
        std::future::pending().await
    }
}
