//! The log line for a refused client certificate. The client itself sees only a TLS alert.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::warn;

/// Anyone who can connect can cause the line, so it is rate-limited.
const INTERVAL: Duration = Duration::from_secs(10);

/// Logs a failed TLS handshake, if its cause is the client's certificate.
pub fn log_refused_certificate(error: &io::Error, client: Option<SocketAddr>) {
    static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let cause = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(fault)) = cause else { return };
    let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if logged_at.is_some_and(|at| at.elapsed() < INTERVAL) {
        return;
    }
    *logged_at = Some(Instant::now());
    // rustls has no variant for this fault.
    let reason = match fault.to_string() {
        text if text.contains("UnsupportedCertVersion") => {
            "it is of X.509 version 1; issue it again with an extension, which makes it version 3"
                .to_owned()
        }
        text => text,
    };
    warn!(client = client.map(tracing::field::display), reason, "refused a client certificate");
}
