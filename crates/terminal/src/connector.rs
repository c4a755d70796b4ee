//! Connections to a cluster, whose failures name the likely cause and the flag that fixes it.

use std::time::Duration;

use anyhow::Result;
use kontiki_client::{ClusterStatus, Error, Options, Reason, Secret, Tls, blocking};

use crate::errors::client_error;
use crate::wrong_port;

/// Resolved connection settings for a cluster or one of its nodes.
#[derive(Clone, Debug)]
pub struct Connector {
    /// `HOST:PORT` of a node.
    pub addr: String,
    /// The call timeout.
    pub timeout: Duration,
    token: Option<Secret>,
    tls: Option<Tls>,
}

impl Connector {
    /// Returns the settings for a node's gRPC address. Fails with a hint if `addr` is none.
    pub fn new(
        addr: String,
        timeout: Duration,
        token: Option<Secret>,
        tls: Option<Tls>,
    ) -> Result<Self> {
        wrong_port::check_syntax(&addr)?;
        Ok(Self { addr, timeout, token, tls })
    }

    /// Returns settings for a loopback cluster without authentication, started by this process.
    pub fn local(addr: &str) -> Self {
        let timeout = Options::default().timeout;
        Self { addr: addr.to_owned(), timeout, token: None, tls: None }
    }

    /// Returns the same settings for another address.
    pub fn at(&self, addr: &str) -> Self {
        Self { addr: addr.to_owned(), ..self.clone() }
    }

    /// Returns the same settings with a timeout of at least `min`.
    pub fn with_min_timeout(&self, min: Duration) -> Self {
        Self { timeout: self.timeout.max(min), ..self.clone() }
    }

    /// Returns the options for the client library.
    pub fn options(&self) -> Options {
        let (token, tls) = (self.token.clone(), self.tls.clone());
        Options { token, tls, timeout: self.timeout, ..Options::default() }
    }

    /// Connects to the cluster through the address.
    pub fn connect(&self) -> Result<blocking::Client> {
        let connected = blocking::Client::connect([&self.addr], self.options());
        connected.map_err(|error| self.connect_error(error))
    }

    /// Fetches the cluster status as seen by the addressed node. Works without a quorum.
    pub fn cluster_status(&self) -> Result<ClusterStatus> {
        self.admin_client()?.cluster_status().map_err(|error| self.connect_error(error))
    }

    /// Returns a client that only contacts the addressed node.
    pub fn admin_client(&self) -> Result<blocking::Client> {
        blocking::Client::for_operators([&self.addr], self.options()).map_err(client_error)
    }

    /// Wraps a connection error with its likely cause and a hint.
    pub fn connect_error(&self, error: Error) -> anyhow::Error {
        let text = error.to_string();
        let (cause, hint) = self.explain(&error, &text);
        // Only a port that has responded in another protocol is worth a probe.
        let symptoms = [
            "h2 protocol error",
            "http2 error",
            "InvalidContentType",
            "connection error",
            "grpc-status header missing",
        ];
        let is_garbled = symptoms.iter().any(|symptom| text.contains(symptom));
        let probed = is_garbled.then(|| wrong_port::probe(&self.addr));
        let (cause, hint) = probed.flatten().unwrap_or_else(|| (cause, hint.to_owned()));
        let cause = if cause.is_empty() { text } else { format!("{cause}\ncause: {text}") };
        let problem = match error {
            Error::NotApplied { reason: Reason::Unauthenticated, .. } => "authentication failed",
            _ => "cannot reach a cluster",
        };
        let message = format!("{problem} at {}: {cause}\nhint: {hint}", self.addr);
        client_error(error).context(message)
    }

    /// Returns an operator-friendly cause (empty if the error is clear enough), and a hint that
    /// names the flag to fix it.
    fn explain(&self, error: &Error, text: &str) -> (&'static str, &'static str) {
        let mentions = |part: &str| text.contains(part);
        let has_identity = self.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
        match error {
            _ if mentions("a client certificate") && !has_identity => (
                "no client certificate was given",
                "pass --tls-certificate FILE and --tls-key FILE; on a node's host, pass its \
                 configuration with --config FILE",
            ),
            Error::NotApplied { reason: Reason::Unauthenticated, .. } => (
                match self.token {
                    Some(_) => "the password or cluster secret was rejected",
                    None => "no password was given",
                },
                "pass --password-file FILE or set KONTIKI_PASSWORD; on a node's host, pass its \
                 configuration with --config FILE",
            ),
            _ if mentions("UnknownIssuer") || mentions("BadSignature") => (
                "its certificate is not signed by the trusted CA",
                "pass --tls-authority with the certificate of the CA that signs the nodes' \
                 certificates",
            ),
            _ if mentions("not valid for name") => (
                "its certificate was issued for a different name",
                "pass --addr with a name from the certificate, or --tls-server-name NAME",
            ),
            _ if mentions("certificate expired") => (
                "its certificate has expired",
                "install a new certificate and reload it: kill -HUP, or systemctl reload kontiki",
            ),
            _ if self.tls.is_some() && mentions("InvalidContentType") => (
                "TLS was requested, but the port is plaintext",
                "omit --tls-authority and KONTIKI_TLS_AUTHORITY, or use the gRPC port of a node \
                 that has tls-certificate",
            ),
            _ if self.tls.is_none() && mentions("frame with invalid size") => (
                "the port uses TLS, or is not a gRPC port",
                "pass the CA certificate with --tls-authority FILE; on a node's host, pass its \
                 configuration with --config FILE",
            ),
            _ if mentions("the cluster is bootstrapping") => (
                "",
                "start all initial members, or a majority of an existing cluster; the node's log \
                 names those that it is waiting for",
            ),
            // The port accepts connections, so the address is less likely to be at fault.
            _ if mentions("no answer") => (
                "",
                "run `kontiki cluster status`, which shows a group without a quorum; if that fails \
                 too, set --addr or KONTIKI_ADDR to a node's gRPC address",
            ),
            _ => (
                "",
                "set --addr or KONTIKI_ADDR to a node's gRPC address; `kontiki up` prints them",
            ),
        }
    }
}
