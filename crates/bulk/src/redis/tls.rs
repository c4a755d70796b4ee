//! The TLS client for `rediss://` sources.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    crypto,
};
use webpki::RawPublicKeyEntity;

use super::access::SourceAccess;

/// The trusted CAs, the client certificate, and the name that the server must prove.
#[derive(Clone)]
pub(crate) struct SourceTls {
    connector: TlsConnector,
    /// The name in place of the address's host.
    name: Option<ServerName<'static>>,
}

impl SourceTls {
    /// Loads the files that `access` names.
    pub(crate) fn load(access: &SourceAccess) -> Result<Self> {
        let authorities = match &access.tls_authority {
            Some(path) => certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let pinned = if access.tls_authority.is_some() { authorities.clone() } else { Vec::new() };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        ensure!(!roots.is_empty(), "found no CA to trust\nhint: pass --source-tls-authority FILE");
        #[expect(deprecated, reason = "see `rustls` in the workspace's Cargo.toml")]
        let provider = Arc::new(crypto::ring::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let chain =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build()?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier { pinned, chain, algorithms }));
        let config = match (&access.tls_certificate, &access.tls_key) {
            (Some(chain), Some(path)) => {
                let context = || format!("cannot use the private key in {}", path.display());
                let key = PrivateKeyDer::from_pem_file(path).with_context(context)?;
                let key = crypto::ring::sign::any_supported_type(&key).with_context(context)?;
                let identity = CertifiedKey::new(certificates(chain)?, key);
                // A version 1 certificate cannot be parsed here, so only the server checks it.
                if let Err(error @ Error::InconsistentKeys(_)) = identity.keys_match() {
                    return Err(error).with_context(context);
                }
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            _ => builder.with_no_client_auth(),
        };
        let name = access
            .tls_server_name
            .clone()
            .map(ServerName::try_from)
            .transpose()
            .context("invalid TLS server name")?;
        Ok(Self { connector: Arc::new(config).into(), name })
    }

    /// Performs the handshake with the server at `address` (`HOST:PORT`).
    pub(crate) async fn connect(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let host =
            address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = self.name.clone().map_or_else(|| host.to_owned().try_into(), Ok);
        self.connector.connect(name.map_err(std::io::Error::other)?, stream).await
    }
}

/// The usual verification, with certificate pinning. `openssl req -x509` marks a self-signed
/// certificate as a CA, which WebPKI rejects as a server's certificate.
#[derive(Debug)]
struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    chain: Arc<WebPkiServerVerifier>,
    algorithms: crypto::WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Returns the public key of a pinned certificate of X.509 version 1, which WebPKI parses only as a
    /// trust anchor. Returns `None` for any other certificate.
    fn version_1_key(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Option<SubjectPublicKeyInfoDer<'static>> {
        if !self.pinned.contains(certificate) || ParsedCertificate::try_from(certificate).is_ok() {
            return None;
        }
        let mut anchors = RootCertStore::empty();
        anchors.add(certificate.clone()).ok()?;
        // An anchor has the key without the header of its DER sequence.
        let key = &anchors.roots.first()?.subject_public_key_info[..];
        let header: &[u8] = match u16::try_from(key.len()).ok()?.to_be_bytes() {
            [0, short @ ..0x80] => &[0x30, short],
            [0, low] => &[0x30, 0x81, low],
            [high, low] => &[0x30, 0x82, high, low],
        };
        Some([header, key].concat().into())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pinned.contains(certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        self.chain.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = self.version_1_key(certificate) else {
            return self.chain.verify_tls12_signature(message, certificate, signature);
        };
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        // In TLS 1.2, an ECDSA scheme names only the hash, so it stands for one algorithm per curve.
        let schemes = self.algorithms.mapping.iter().filter(|it| it.0 == signature.scheme);
        schemes
            .flat_map(|(_, algorithms)| *algorithms)
            .find(|it| key.verify_signature(**it, message, signature.signature()).is_ok())
            .map(|_| HandshakeSignatureValid::assertion())
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = self.version_1_key(certificate) else {
            return self.chain.verify_tls13_signature(message, certificate, signature);
        };
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = read.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(!certificates.is_empty(), "{} has no PEM certificate", path.display());
    Ok(certificates)
}
