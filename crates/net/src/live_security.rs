//! Hot-reloadable security settings.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::ServerConfig;
use tokio::sync::watch;

use crate::security::{ClientCertificates, HTTP2, Security, SecurityError};

/// The security settings shared by all listeners and connections of a process. Clones share the
/// same settings.
///
/// New settings apply to subsequent calls and connections. Existing connections stay open.
#[derive(Clone)]
pub struct LiveSecurity {
    current: Arc<watch::Sender<Arc<CurrentSecurity>>>,
    admits_release_0_6: Arc<watch::Sender<bool>>,
    tls_mode: TlsMode,
    clients: ClientCertificates,
}

/// The use of TLS on the gRPC port. Nodes in adjacent modes can reach each other, and so can a node
/// without TLS and one that allows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsMode {
    /// Accepts TLS and plaintext, and connects in plaintext.
    Allow,
    /// Accepts TLS and plaintext, and connects with TLS.
    Prefer,
    /// Uses only TLS.
    #[default]
    Require,
}

#[derive(Debug)]
struct CurrentSecurity {
    security: Arc<Security>,
    /// The gRPC port's TLS configuration, built on first use.
    grpc: OnceLock<Arc<ServerConfig>>,
    /// The Redis port's TLS configuration, built on first use.
    redis: OnceLock<Arc<ServerConfig>>,
}

impl CurrentSecurity {
    fn new(security: Security) -> Self {
        let (grpc, redis) = (OnceLock::new(), OnceLock::new());
        Self { security: Arc::new(security), grpc, redis }
    }
}

impl LiveSecurity {
    /// Creates a handle with the initial settings.
    pub fn new(security: Security) -> Self {
        Self {
            current: Arc::new(watch::Sender::new(Arc::new(CurrentSecurity::new(security)))),
            admits_release_0_6: Arc::default(),
            tls_mode: TlsMode::Require,
            clients: ClientCertificates::Off,
        }
    }

    /// Sets the mode of this handle and its later clones.
    #[must_use]
    pub fn with_tls_mode(self, mode: TlsMode) -> Self {
        Self { tls_mode: mode, ..self }
    }

    /// Sets the client certificate policy of this handle and its later clones.
    #[must_use]
    pub fn with_client_certificates(self, clients: ClientCertificates) -> Self {
        Self { clients, ..self }
    }

    pub(crate) fn requires_client_certificates(&self) -> bool {
        self.clients == ClientCertificates::Required
    }

    /// Sets whether peers may omit the password, as those of 0.6.0 do. By default, they may not.
    pub fn admit_release_0_6(&self, admits: bool) {
        self.admits_release_0_6.send_if_modified(|it| std::mem::replace(it, admits) != admits);
    }

    pub(crate) fn admits_release_0_6(&self) -> bool {
        *self.admits_release_0_6.borrow()
    }

    /// Waits until peers may no longer omit the password.
    pub(crate) async fn release_0_6_refused(&self) {
        let _ = self.admits_release_0_6.subscribe().wait_for(|admits| !admits).await;
    }

    pub(crate) fn accepts_plaintext(&self) -> bool {
        self.tls_mode != TlsMode::Require
    }

    /// Returns the current settings for connections to other nodes.
    pub fn outbound(&self) -> Arc<Security> {
        match self.tls_mode {
            TlsMode::Allow => Arc::new(Security { tls: None, ..Security::clone(&self.now()) }),
            _ => self.now(),
        }
    }

    fn current(&self) -> Arc<CurrentSecurity> {
        Arc::clone(&self.current.borrow())
    }

    /// Returns the current settings.
    pub fn now(&self) -> Arc<Security> {
        Arc::clone(&self.current().security)
    }

    /// Replaces the settings.
    ///
    /// # Errors
    /// Fails if the new settings are invalid, or would turn TLS on or off. The old settings then
    /// remain in effect.
    pub fn replace(&self, security: Security) -> Result<(), SecurityError> {
        if security.tls.is_some() != self.now().tls.is_some() {
            return Err(SecurityError::NeedsStart);
        }
        if let Some(tls) = &security.tls {
            tls.server_config(&[HTTP2], tls.peer_certificate_policy())?;
            tls.client()?;
        }
        self.current.send_replace(Arc::new(CurrentSecurity::new(security)));
        Ok(())
    }

    /// Subscribes to future changes of the settings.
    pub fn changes(&self) -> SecurityChanges {
        SecurityChanges(self.current.subscribe())
    }

    /// Returns the gRPC port's TLS configuration, if TLS is enabled.
    pub(crate) fn grpc(&self) -> Result<Option<Arc<ServerConfig>>, SecurityError> {
        let current = self.current();
        let Some(tls) = &current.security.tls else { return Ok(None) };
        // A certificate is optional in the handshake, so that a call's rejection can name it.
        let clients = match self.requires_client_certificates() {
            true => ClientCertificates::Optional,
            false => tls.peer_certificate_policy(),
        };
        let build = || tls.server_config(&[HTTP2], clients);
        get_or_build(&current.grpc, build).map(Some)
    }

    /// Returns the TLS configuration for a Redis port. The result is cached, so `clients` must be
    /// the same on every call.
    ///
    /// # Errors
    /// Fails if the certificate is missing or invalid.
    pub fn redis(&self, clients: ClientCertificates) -> Result<Arc<ServerConfig>, SecurityError> {
        let current = self.current();
        let tls = current.security.tls.as_ref().ok_or(SecurityError::NoIdentity)?;
        get_or_build(&current.redis, || tls.server_config(&[], clients))
    }
}

/// A subscription to changes of the security settings.
#[derive(Debug)]
pub struct SecurityChanges(watch::Receiver<Arc<CurrentSecurity>>);

impl SecurityChanges {
    /// Waits for the next change. Never completes if no handle is left to make one.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

fn get_or_build(
    cache: &OnceLock<Arc<ServerConfig>>,
    build: impl FnOnce() -> Result<Arc<ServerConfig>, SecurityError>,
) -> Result<Arc<ServerConfig>, SecurityError> {
    if let Some(config) = cache.get() {
        return Ok(Arc::clone(config));
    }
    let config = build()?;
    Ok(Arc::clone(cache.get_or_init(|| config)))
}

impl From<&Security> for LiveSecurity {
    fn from(security: &Security) -> Self {
        Self::new(security.clone())
    }
}

impl From<&LiveSecurity> for LiveSecurity {
    fn from(live: &LiveSecurity) -> Self {
        live.clone()
    }
}

impl fmt::Debug for LiveSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now().fmt(f)
    }
}
