//! Verification of a caller's certificate as that of a node.
//!
//! The TLS handshake proves only that the CA has signed a certificate, and the same CA signs those
//! of applications. A node also serves with its certificate, so it is recognized by the check that
//! a connection to it would make: server usage and host name.

use std::sync::OnceLock;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};

use crate::security::{Tls, provider, roots};

/// The certificate chain that a caller has presented in the TLS handshake.
#[derive(Debug)]
pub(crate) struct CallerCertificate {
    chain: Vec<CertificateDer<'static>>,
    /// The cached result of [`Self::is_for_server`]. Like that of the handshake, it holds for the
    /// whole connection, even if the certificate expires or the CA is replaced.
    is_for_server: OnceLock<bool>,
}

impl CallerCertificate {
    pub(crate) fn new(chain: &[CertificateDer<'static>]) -> Self {
        Self { chain: chain.to_vec(), is_for_server: OnceLock::new() }
    }

    /// Returns whether a server could use the certificate, under any name.
    pub(crate) fn is_for_server(&self, tls: &Tls) -> bool {
        *self.is_for_server.get_or_init(|| {
            let (Some(leaf), Ok(roots)) = (self.leaf(), roots(tls)) else { return false };
            let (intermediates, now) = (&self.chain[1..], UnixTime::now());
            let algorithms = provider().signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&leaf, &roots, intermediates, now, algorithms)
                .is_ok()
                && has_name(&leaf)
        })
    }

    /// Returns whether the server at `address` (`HOST:PORT`) could use the certificate.
    pub(crate) fn is_for_address(&self, tls: &Tls, address: &str) -> bool {
        let (Some(leaf), Ok(name)) = (self.leaf(), tls.expected_name(address)) else {
            return false;
        };
        verify_server_name(&leaf, &name).is_ok() && self.is_for_server(tls)
    }

    fn leaf(&self) -> Option<ParsedCertificate<'_>> {
        self.chain.first()?.try_into().ok()
    }
}

/// Returns whether a certificate has a subject alternative name. The verifier lists them only in
/// the error for a mismatch.
fn has_name(certificate: &ParsedCertificate<'_>) -> bool {
    match verify_server_name(certificate, &ServerName::try_from("any").expect("a name")) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => !presented.is_empty(),
        result => result.is_ok(),
    }
}
