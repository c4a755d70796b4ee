//! The credentials and TLS settings of an import's source.

use std::path::PathBuf;

/// The settings for connecting to a server, besides those in its URL.
#[derive(Clone, Debug, Default)]
pub struct SourceAccess {
    /// A file whose first line is the password.
    pub password_file: Option<PathBuf>,
    /// The certificate of the trusted CA, in place of the system's.
    pub tls_authority: Option<PathBuf>,
    /// The client's certificate chain.
    pub tls_certificate: Option<PathBuf>,
    /// The private key of that certificate.
    pub tls_key: Option<PathBuf>,
    /// The name that the server must prove, in place of the URL's host.
    pub tls_server_name: Option<String>,
}
