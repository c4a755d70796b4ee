//! Checks of the node's own certificate: at startup, after each reload, and daily.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki_net::{CertificateFault, LiveSecurity};
use tokio::sync::watch;
use tracing::{error, warn};

use crate::config::advertise::Advertised;
use crate::config::listeners::Addresses;
use crate::config::settings::Settings;
use crate::metrics::Metrics;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Logs problems with the certificate until the node stops. Recommends a secret if certificates
/// are the nodes' only credential.
pub(crate) async fn watch(
    security: LiveSecurity,
    name: Option<String>,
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
        check_certificate(&security, name.as_deref(), &metrics);
        tokio::select! {
            () = tokio::time::sleep(DAY) => {}
            () = changes.next() => {}
            _ = stop.changed() => return,
        }
    }
}

/// Returns the host name that peers use for this node, if known.
pub(crate) fn peer_host_name(settings: &Settings, addresses: &Addresses) -> Option<String> {
    if let Some(name) = settings.security.tls.as_ref().and_then(|tls| tls.server_name.clone()) {
        return Some(name);
    }
    let grpc = Advertised::new(settings, addresses).grpc;
    let (host, _) = grpc.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_wildcard = host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
    (!is_wildcard).then(|| host.to_owned())
}

fn check_certificate(security: &LiveSecurity, name: Option<&str>, metrics: &Metrics) {
    let current = security.now();
    let Some(tls) = &current.tls else { return };
    let report = match tls.examine(name, SystemTime::now()) {
        Ok(report) => report,
        Err(error) => {
            error!(%error, "cannot read the certificate of this node");
            return;
        }
    };
    let expires = report.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    metrics.set_certificate_expiry(expires);
    for fault in &report.faults {
        match fault {
            CertificateFault::ExpiresSoon(_) | CertificateFault::OtherName(_) => {
                warn!("the certificate of this node (tls-certificate) {fault}");
            }
            _ => error!("the certificate of this node (tls-certificate) {fault}"),
        }
    }
}
