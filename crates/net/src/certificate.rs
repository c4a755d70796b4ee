//! Self-check of a node's TLS certificate, to report problems before peers reject it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};

use crate::security::{SecurityError, Tls, certificates, provider, roots};

/// The remaining validity below which a certificate should be renewed.
const RENEWAL_WINDOW: Duration = Duration::from_secs(21 * 24 * 3600);

/// Caps that threshold at 1/`RENEWAL_WINDOW_DIVISOR` of the certificate's lifetime, for short-lived
/// certificates.
const RENEWAL_WINDOW_DIVISOR: u32 = 4;

/// A time past every certificate's expiry. Verifying at this time yields an error that holds the
/// expiry.
const FAR_FUTURE: Duration = Duration::from_secs(1 << 40);

/// A current or imminent problem with a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateFault {
    /// The certificate expired this long ago.
    Expired(Duration),
    /// The certificate expires after this duration.
    ExpiresSoon(Duration),
    /// The validity period has not started.
    NotYetValid,
    /// The certificate is not signed by the configured CA.
    Foreign,
    /// The certificate does not cover this host name, which peers use to reach the node.
    OtherName(String),
    /// Peers will reject the certificate for another reason.
    Refused(String),
}

impl fmt::Display for CertificateFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired(since) => write!(f, "expired {} ago", Days(*since)),
            Self::ExpiresSoon(left) => write!(f, "expires in {}", Days(*left)),
            Self::NotYetValid => f.write_str("is not valid yet: is the clock right?"),
            Self::Foreign => f.write_str("is not signed by the authority in tls-authority"),
            Self::OtherName(name) => {
                write!(f, "is not valid for \"{name}\", the host name that peers use for this node")
            }
            Self::Refused(reason) => write!(f, "cannot be verified: {reason}"),
        }
    }
}

struct Days(Duration);

impl fmt::Display for Days {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.0.as_secs() / 3600;
        match hours {
            0..48 => write!(f, "{hours} hours"),
            _ => write!(f, "{} days", hours / 24),
        }
    }
}

/// A certificate's expiry and problems.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateReport {
    /// The earliest expiry in the chain.
    pub expires: SystemTime,
    /// The problems, most severe first.
    pub faults: Vec<CertificateFault>,
}

impl Tls {
    /// Verifies this node's certificate as its peers would. `name` is the host name that they use
    /// to reach the node, if known.
    ///
    /// # Errors
    /// Fails if the certificate or the CA certificate is missing or malformed.
    pub fn examine(
        &self,
        name: Option<&str>,
        now: SystemTime,
    ) -> Result<CertificateReport, SecurityError> {
        let (chain, _) = self.identity.as_ref().ok_or(SecurityError::NoIdentity)?;
        let chain = certificates(chain)?;
        let (leaf, intermediates) = chain.split_first().ok_or(SecurityError::NoIdentity)?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots(self)?), provider())
                .build()
                .map_err(|_| SecurityError::NoAuthority)?;
        let time = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        let verify =
            |certificate: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>], name, at| {
                verifier.verify_server_cert(certificate, intermediates, &name, &[], at).err()
            };
        let server_name = ServerName::try_from(name.unwrap_or("any").to_owned());
        let other_name = || name.map(|name| CertificateFault::OtherName(name.to_owned()));
        let mut faults = Vec::new();
        match server_name.map(|server_name| verify(leaf, intermediates, server_name, time)) {
            Ok(None) => {}
            Ok(Some(Error::InvalidCertificate(error))) => match error {
                // Reported below, with the expiry time.
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => {}
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                    faults.push(CertificateFault::NotYetValid);
                }
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    faults.push(CertificateFault::Foreign);
                }
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => {
                    faults.extend(other_name());
                }
                other => faults.push(CertificateFault::Refused(other.to_string())),
            },
            Ok(Some(other)) => faults.push(CertificateFault::Refused(other.to_string())),
            Err(_) => faults.extend(other_name()),
        }
        // Extract the validity period from the verifier's errors, by verifying at times outside it.
        let any_name = || ServerName::try_from("any").expect("a name");
        let end = |certificate: &CertificateDer<'_>| match verify(
            certificate,
            &[],
            any_name(),
            UnixTime::since_unix_epoch(FAR_FUTURE),
        ) {
            Some(Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after, ..
            })) => Some(Duration::from_secs(not_after.as_secs())),
            _ => None,
        };
        let valid_from =
            match verify(leaf, &[], any_name(), UnixTime::since_unix_epoch(Duration::ZERO)) {
                Some(Error::InvalidCertificate(CertificateError::NotValidYetContext {
                    not_before,
                    ..
                })) => Duration::from_secs(not_before.as_secs()),
                _ => Duration::ZERO,
            };
        let end = chain.iter().filter_map(end).min().unwrap_or(FAR_FUTURE);
        let time = Duration::from_secs(time.as_secs());
        let renewal_window =
            RENEWAL_WINDOW.min(end.saturating_sub(valid_from) / RENEWAL_WINDOW_DIVISOR);
        if end < time {
            faults.insert(0, CertificateFault::Expired(time - end));
        } else if end - time < renewal_window {
            faults.push(CertificateFault::ExpiresSoon(end - time));
        }
        Ok(CertificateReport { expires: UNIX_EPOCH + end, faults })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd,
    };

    use super::*;

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::new(vec![]).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("random numbers");
        CertifiedIssuer::self_signed(params, key).expect("valid")
    }

    /// Examines a certificate that is valid in 2030, `days` days into that year.
    fn report_at(days: u64, name: &str, is_foreign: bool) -> CertificateReport {
        let signer = authority();
        let mut params = CertificateParams::new(vec!["node1".to_owned()]).expect("a name");
        (params.not_before, params.not_after) =
            (date_time_ymd(2030, 1, 1), date_time_ymd(2031, 1, 1));
        let key = KeyPair::generate().expect("random numbers");
        let certificate = params.signed_by(&key, &signer).expect("valid");
        let trusted = if is_foreign { authority() } else { signer };
        let tls = Tls {
            identity: Some((certificate.pem().into(), key.serialize_pem().into())),
            authority: Some(trusted.pem().into()),
            ..Tls::default()
        };
        let valid_from = UNIX_EPOCH + Duration::from_secs(1_893_456_000);
        tls.examine(Some(name), valid_from + Duration::from_secs(days * 86_400))
            .expect("certificates")
    }

    #[test]
    fn reports_certificate_faults() {
        let day = Duration::from_secs(86_400);
        let valid = report_at(100, "node1", false);
        assert_eq!(valid.faults, []);
        assert_eq!(valid.expires, UNIX_EPOCH + Duration::from_secs(1_924_992_000));
        assert_eq!(report_at(360, "node1", false).faults, [CertificateFault::ExpiresSoon(5 * day)]);
        assert_eq!(report_at(370, "node1", false).faults, [CertificateFault::Expired(5 * day)]);
        assert_eq!(report_at(100, "node1", true).faults, [CertificateFault::Foreign]);
        let other = CertificateFault::OtherName("10.0.0.1".to_owned());
        assert_eq!(report_at(100, "10.0.0.1", false).faults, [other]);
    }
}
