//! Authentication and TLS options for MapReduce coordinators, workers and clients.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::Args;
use kontiki_mapreduce::rpc::access::{Secret, Security, Tls};
use kontiki_mapreduce::storage::store;
use kontiki_platform::names::FileName;
use kontiki_terminal::error_chain;

use crate::connect::{CredentialArgs, connection_variables, usable};

/// Credentials and TLS files.
#[derive(Args, Debug, Default)]
pub(super) struct AccessArgs {
    /// File whose first line is the secret shared by the coordinator and its workers.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// File whose first line is the password for submitting and inspecting jobs. Workers need it too,
    /// unless they have a secret or mutual TLS.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Certificate of the trusted CA (PEM). Enables TLS for the coordinator and workers.
    #[arg(long, value_name = "FILE")]
    tls_authority: Option<PathBuf>,
    /// This process's certificate chain (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "tls_authority"])]
    tls_certificate: Option<PathBuf>,
    /// Private key for the certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// Name to verify in certificates [default: the host of the address].
    #[arg(long, value_name = "NAME", requires = "tls_authority")]
    tls_server_name: Option<String>,
}

/// Server-side authentication requirements.
#[derive(Args, Debug, Default)]
pub(super) struct ServerArgs {
    /// Require workers to present a certificate (mutual TLS).
    #[arg(long, requires = "tls_certificate")]
    tls_peer_certificates: bool,
    /// Allow a non-loopback address without a secret and a password, and create no token file. Anyone
    /// who can reach the port can then run commands on the workers.
    #[arg(long)]
    pub(super) insecure: bool,
}

/// Credentials for stores used as input, output or journal (`kontiki://HOST:PORT/PREFIX`).
#[derive(Args, Debug, Default)]
pub(super) struct StoreArgs {
    /// A node's configuration file, whose password and TLS settings are used to connect to stores
    /// [default: KONTIKI_PASSWORD_FILE, KONTIKI_TLS_AUTHORITY and related environment variables].
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

impl StoreArgs {
    /// Installs these store credentials for the whole process. Without a coordinator, its `flags`
    /// apply to stores too. A child's environment holds its parent's flags, so it overrides the file.
    pub(super) fn apply(&self, flags: Option<&AccessArgs>, is_child: bool) {
        let credentials = flags.map(AccessArgs::credentials).unwrap_or_default();
        let file = self.config.clone();
        store::set_access_provider(move || {
            let variables = connection_variables(std::env::vars());
            usable(file.as_deref().filter(|_| !is_child), &variables)
                .and_then(|variables| credentials.resolve(file.as_deref(), variables))
                .map(|(_, token, tls)| (token, tls))
                .map_err(|error| io::Error::other(error_chain(&error)))
        });
    }

    /// Passes the file to a child process, and hides the variables that it overrides.
    pub(super) fn pass_to(&self, child: &mut Command) {
        let Some(file) = &self.config else { return };
        let variables = connection_variables(std::env::vars());
        for name in variables.keys() {
            child.env_remove(name);
        }
        // The child reports an invalid file if it needs a store.
        child.arg("--config").arg(file).envs(usable(Some(file), &variables).unwrap_or_default());
    }
}

impl AccessArgs {
    fn credentials(&self) -> CredentialArgs {
        CredentialArgs {
            password: None,
            password_file: self.password_file.clone(),
            cluster_secret_file: self.secret_file.clone(),
            tls_authority: self.tls_authority.clone(),
            tls_certificate: self.tls_certificate.clone(),
            tls_key: self.tls_key.clone(),
            tls_server_name: self.tls_server_name.clone(),
        }
    }

    /// Returns the flags as environment variables for a child process.
    pub(super) fn to_env(&self) -> Vec<(&'static str, PathBuf)> {
        let variables = [
            ("KONTIKI_PASSWORD_FILE", &self.password_file),
            ("KONTIKI_CLUSTER_SECRET_FILE", &self.secret_file),
            ("KONTIKI_TLS_AUTHORITY", &self.tls_authority),
            ("KONTIKI_TLS_CERTIFICATE", &self.tls_certificate),
            ("KONTIKI_TLS_KEY", &self.tls_key),
        ];
        let name =
            self.tls_server_name.as_ref().map(|name| ("KONTIKI_TLS_SERVER_NAME", name.into()));
        let files = variables.into_iter().filter_map(|(name, path)| Some((name, path.clone()?)));
        files.chain(name).collect()
    }

    /// Returns the security settings for a client.
    pub(super) fn client(&self) -> Result<Security> {
        let identity = self.tls_certificate.as_deref().zip(self.tls_key.as_deref());
        let tls = match &self.tls_authority {
            Some(authority) => {
                let files = Tls::from_files(identity, Some(authority))?;
                Some(Tls { server_name: self.tls_server_name.clone(), ..files })
            }
            None => None,
        };
        Ok(Security {
            secret: self.secret_file.as_deref().map(read_secret).transpose()?,
            password: self.password_file.as_deref().map(read_secret).transpose()?,
            tls,
        })
    }

    /// Returns whether a worker may listen on a non-loopback address.
    pub(super) fn may_expose(&self, server: &ServerArgs) -> bool {
        self.secret_file.is_some() || server.tls_peer_certificates || server.insecure
    }

    /// Returns the security settings for a coordinator (`accepts_jobs`) or a worker. Rejects a
    /// non-loopback `listen` without authentication, unless `--insecure` is set.
    pub(super) fn server(
        &self,
        server: &ServerArgs,
        listen: SocketAddr,
        accepts_jobs: bool,
    ) -> Result<Security> {
        let mut security = self.client()?;
        if let Some(tls) = &mut security.tls {
            if tls.identity.is_none() {
                bail!(
                    "a server needs --tls-certificate and --tls-key together with --tls-authority"
                );
            }
            tls.peer_certificates = server.tls_peer_certificates;
        }
        if !listen.ip().is_loopback() && !server.insecure {
            if !self.may_expose(server) {
                bail!(
                    "{listen} is not a loopback address and no secret is set\nhint: set \
                     --secret-file (or mutual TLS), or --insecure"
                );
            }
            if accepts_jobs && security.password.is_none() {
                bail!(
                    "{listen} is not a loopback address and no password is set\nhint: set \
                     --password-file, or --insecure"
                );
            }
        }
        Ok(security)
    }
}

fn read_secret(path: &Path) -> Result<Secret> {
    let text = fs::read(path).with_context(|| format!("cannot read {}", path.escaped()))?;
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.is_empty() {
        bail!("the first line of {} is empty", path.escaped());
    }
    Ok(Secret::new(line))
}
