//! Authentication and encryption settings: cluster secret, client password and TLS.

use std::fmt;
use std::fs;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// A token that is redacted in debug output and compared in constant time. During a rolling
/// rotation, the previous secret is accepted too.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Vec<u8>,
    previous: Option<Vec<u8>>,
}

impl Secret {
    /// Returns the tokens to present. The previous secret comes first: a node that has not reloaded
    /// yet knows only that one, and may check only the first token.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &[u8]> {
        self.previous().into_iter().chain([self.as_bytes()])
    }

    /// Creates a secret from arbitrary bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self { bytes: bytes.into(), previous: None }
    }

    /// Adds the previous secret, which is both accepted and presented.
    #[must_use]
    pub fn with_previous(self, previous: impl Into<Vec<u8>>) -> Self {
        Self { previous: Some(previous.into()), ..self }
    }

    /// Returns the current secret's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the previous secret's bytes, if it is still accepted.
    pub fn previous(&self) -> Option<&[u8]> {
        self.previous.as_deref()
    }

    /// Returns whether `token` equals the current or the previous secret. The running time depends
    /// only on the length of `token`.
    pub fn matches(&self, token: &[u8]) -> bool {
        let is_previous =
            self.previous.as_ref().is_some_and(|previous| constant_time_eq(previous, token));
        constant_time_eq(&self.bytes, token) | is_previous
    }
}

fn constant_time_eq(secret: &[u8], token: &[u8]) -> bool {
    let mut difference = secret.len() ^ token.len();
    for (position, byte) in token.iter().enumerate() {
        let expected = if secret.is_empty() { 0 } else { secret[position % secret.len()] };
        difference |= usize::from(expected ^ byte);
    }
    black_box(difference) == 0
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// PEM-encoded TLS material for a server, a client, or a node, which is both.
#[derive(Clone, Default)]
pub struct Tls {
    /// The certificate chain and private key. Required for a server, and for a client whose server
    /// requests a certificate.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The CA certificate used to verify the other side.
    pub authority: Option<Vec<u8>>,
    /// The name to expect in a server's certificate, instead of the host in its address.
    pub server_name: Option<String>,
    /// Whether a server requires peers to present a certificate signed by `authority` (mTLS).
    /// Without a secret, it must also be valid for a node's name. Native clients are exempt.
    pub peer_certificates: bool,
}

impl Tls {
    /// Reads a certificate with its key, and a CA certificate, from PEM files.
    ///
    /// # Errors
    /// Fails if a file cannot be read. The error includes its path.
    pub fn from_files(
        identity: Option<(&Path, &Path)>,
        authority: Option<&Path>,
    ) -> Result<Self, SecurityError> {
        let read = |path: &Path| {
            fs::read(path).map_err(|source| SecurityError::File { path: path.into(), source })
        };
        Ok(Self {
            identity: match identity {
                Some((certificate, key)) => Some((read(certificate)?, read(key)?)),
                None => None,
            },
            authority: authority.map(read).transpose()?,
            server_name: None,
            peer_certificates: false,
        })
    }

    /// Returns the gRPC port's client certificate policy. A certificate is optional in the
    /// handshake, because native clients may have none; the gate enforces it for peer calls.
    pub(crate) fn peer_certificate_policy(&self) -> ClientCertificates {
        match self.peer_certificates {
            true => ClientCertificates::Optional,
            false => ClientCertificates::Off,
        }
    }

    /// Returns the name that the certificate of the server at `address` (`HOST:PORT`) must have.
    pub(crate) fn expected_name(
        &self,
        address: &str,
    ) -> Result<ServerName<'static>, InvalidDnsNameError> {
        let host =
            address.rsplit_once(':').map_or(address, |(host, _)| host.trim_matches(['[', ']']));
        self.server_name.as_deref().unwrap_or(host).to_owned().try_into()
    }

    /// Builds a server configuration with the given ALPN protocols.
    pub(crate) fn server_config(
        &self,
        protocols: &[&[u8]],
        clients: ClientCertificates,
    ) -> Result<Arc<ServerConfig>, SecurityError> {
        let (certificate, key) = self.identity.as_ref().ok_or(SecurityError::NoIdentity)?;
        let chain = certificates(certificate)?;
        let key = private_key(key)?;
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(SecurityError::Material)?;
        let builder = match clients {
            ClientCertificates::Off => builder.with_no_client_auth(),
            ClientCertificates::Optional | ClientCertificates::Required => {
                let roots = Arc::new(roots(self)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
                let verifier = match clients {
                    ClientCertificates::Required => verifier,
                    _ => verifier.allow_unauthenticated(),
                };
                let verifier = verifier.build().map_err(|_| SecurityError::NoAuthority)?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let mut config = builder.with_single_cert(chain, key).map_err(SecurityError::Material)?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(Arc::new(config))
    }

    /// Builds a client configuration for a connection without gRPC.
    pub(crate) fn client_config(&self) -> Result<Arc<rustls::ClientConfig>, SecurityError> {
        let builder = rustls::ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(SecurityError::Material)?
            .with_root_certificates(roots(self)?);
        let mut config = match &self.identity {
            Some((certificate, key)) => builder
                .with_client_auth_cert(certificates(certificate)?, private_key(key)?)
                .map_err(SecurityError::Material)?,
            None => builder.with_no_client_auth(),
        };
        // An HTTP/2 proxy in front of the port may insist on it.
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(Arc::new(config))
    }

    pub(crate) fn client(&self) -> Result<ClientTlsConfig, SecurityError> {
        let authority = self.authority.as_ref().ok_or(SecurityError::NoAuthority)?;
        let mut config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authority));
        if let Some((certificate, key)) = &self.identity {
            config = config.identity(Identity::from_pem(certificate, key));
        }
        if let Some(name) = &self.server_name {
            config = config.domain_name(name);
        }
        Ok(config)
    }
}

/// The ALPN protocol id used by gRPC.
pub(crate) const HTTP2: &[u8] = b"h2";

/// The client certificate policy of a TLS port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertificates {
    /// No certificate is requested.
    #[default]
    Off,
    /// A certificate is verified if the client presents one.
    Optional,
    /// A valid certificate is required.
    Required,
}

#[expect(deprecated, reason = "see `rustls` in the workspace's Cargo.toml")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(rustls::crypto::ring::default_provider())))
}

/// Parses the certificates in a PEM file, which must contain at least one.
pub(crate) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let parsed = parsed.map_err(|error| SecurityError::Pem("certificate", error))?;
    if parsed.is_empty() {
        return Err(SecurityError::Pem("certificate", pem::Error::NoItemsFound));
    }
    Ok(parsed)
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, SecurityError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| SecurityError::Pem("private key", error))
}

/// Returns the trusted root certificates.
pub(crate) fn roots(tls: &Tls) -> Result<RootCertStore, SecurityError> {
    let authority = tls.authority.as_ref().ok_or(SecurityError::NoAuthority)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(authority)?);
    Ok(roots)
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("identity", &self.identity.is_some())
            .field("authority", &self.authority.is_some())
            .field("server_name", &self.server_name)
            .field("peer_certificates", &self.peer_certificates)
            .finish()
    }
}

/// The credentials that a node requires from callers and presents in its own calls.
///
/// [`LiveSecurity::demand`](crate::LiveSecurity::demand) says which caller must present which.
///
/// Without a secret, a node's certificate must be valid for the name of a known node. A new node
/// becomes known through [`PeerTransport::introduce`](crate::PeerTransport::introduce).
///
/// The default requires nothing, and is suitable only for loopback.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// The cluster secret, shared by all nodes.
    pub secret: Option<Secret>,
    /// The password of native clients; the same as RESP's `requirepass`.
    pub password: Option<Secret>,
    /// TLS for all traffic on the gRPC port.
    pub tls: Option<Tls>,
}

impl Security {
    /// Returns the token that a node or a worker presents: the secret, or else the password.
    pub fn token(&self) -> Option<&Secret> {
        self.secret.as_ref().or(self.password.as_ref())
    }

    /// Returns the TLS settings, if peers must present a certificate.
    pub(crate) fn mutual_tls(&self) -> Option<&Tls> {
        self.tls.as_ref().filter(|tls| tls.peer_certificates)
    }
}

/// Invalid security settings.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// A PEM file could not be read.
    #[error("cannot read {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// TLS is enabled on a server without a certificate and key.
    #[error("TLS needs a certificate and its key")]
    NoIdentity,
    /// Certificates must be verified, but no CA certificate is configured.
    #[error("TLS needs the certificate of the authority (CA) that signs the node certificates")]
    NoAuthority,
    /// A PEM file is malformed or lacks the expected item.
    #[error("cannot read a {0} from the PEM data: {1}")]
    Pem(&'static str, #[source] pem::Error),
    /// The certificate or key is invalid.
    #[error("unusable certificate or key: {0}")]
    Material(#[source] rustls::Error),
    /// TLS cannot be enabled or disabled at runtime.
    #[error("enabling or disabling TLS requires a restart")]
    NeedsStart,
    /// An address is malformed. It is not quoted, since it may contain a password.
    #[error("an address must be a single HOST:PORT")]
    Address,
    /// The TLS library rejected the material.
    #[error("unusable TLS material: {0}")]
    Unusable(#[source] tonic::transport::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_matches_exactly() {
        let secret = Secret::new("abc");
        assert!(secret.matches(b"abc"));
        for other in ["", "ab", "abd", "abcabc", "abca"] {
            assert!(!secret.matches(other.as_bytes()), "{other:?}");
        }
        assert!(Secret::new("").matches(b""));
        assert!(!Secret::new("").matches(b"\0"));
        let rotated = Secret::new("new").with_previous("old");
        assert!(rotated.matches(b"new") && rotated.matches(b"old") && !rotated.matches(b"newold"));
    }

    #[test]
    fn debug_output_redacts_secrets() {
        let security = Security {
            secret: Some(Secret::new("hush")),
            password: Some(Secret::new("hush")),
            tls: Some(Tls { identity: Some((b"hush".into(), b"hush".into())), ..Tls::default() }),
        };
        assert!(!format!("{security:?}").contains("hush"));
    }
}
