//! Checks of the node's own certificate: at startup, after each reload, when it is due for renewal
//! or expires, and daily.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki_net::{CertificateFault, LiveSecurity};
use tokio::sync::watch;
use tracing::{error, warn};

use crate::metrics::Metrics;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Logs problems with the certificate until the node stops. Recommends a secret if certificates
/// are the nodes' only credential.
pub(crate) async fn watch(
    security: LiveSecurity,
    host: Option<String>,
    metrics: Arc<Metrics>,
    mut stop: watch::Receiver<bool>,
) {
    let current = security.now();
    if current.secret.is_none() && current.tls.as_ref().is_some_and(|tls| tls.peer_certificates) {
        warn!(
            "no cluster secret is set, so any certificate that is valid for a node's name passes \
             as a node: set cluster-secret-file on all nodes"
        );
    }
    let mut changes = security.changes();
    loop {
        let pause = check_certificate(&security, host.as_deref(), &metrics);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = changes.next() => {}
            _ = stop.changed() => return,
        }
    }
}

/// Logs the certificate's faults and exports its deadlines. Returns the time until the next check.
fn check_certificate(security: &LiveSecurity, host: Option<&str>, metrics: &Metrics) -> Duration {
    let (current, now) = (security.now(), SystemTime::now());
    let Some(tls) = &current.tls else { return DAY };
    let name = tls.server_name.as_deref().or(host);
    let (report, renewal) = match (tls.examine(name, now), tls.renewal_time()) {
        (Ok(report), Ok(renewal)) => (report, renewal),
        (Err(error), _) | (_, Err(error)) => {
            error!(%error, "cannot read the certificate of this node");
            return DAY;
        }
    };
    let unix = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    metrics.set_certificate_times(unix(renewal), unix(report.expires));
    for fault in &report.faults {
        match fault {
            CertificateFault::ExpiresSoon(_) | CertificateFault::OtherName(_) => {
                warn!("the certificate of this node (tls-certificate) {fault}");
            }
            _ => error!("the certificate of this node (tls-certificate) {fault}"),
        }
    }
    // A deadline includes its own second.
    let until = |deadline: SystemTime| (deadline + Duration::from_secs(1)).duration_since(now).ok();
    [renewal, report.expires].into_iter().filter_map(until).fold(DAY, Duration::min)
}
