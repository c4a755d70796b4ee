//! Cluster connections for CLI commands.
//!
//! Resolves the address, password and TLS settings from flags, the environment or a node's
//! configuration file. Every command that contacts a cluster connects through this module.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use kontiki_client::{Secret, Tls, blocking};
use kontiki_net::TlsMode;
use kontiki_terminal::Connector;

use crate::config::{Config, ConfigArgs, OFF};

/// The default gRPC address: that of the first local node.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7101";

/// The node's environment variables that also determine how to connect to it. Clients ignore the
/// others, so that an invalid node setting cannot break a client.
pub(crate) const NODE_VARIABLES: [&str; 17] = [
    "KONTIKI_ID",
    "KONTIKI_LISTEN",
    "KONTIKI_LISTEN_GRPC",
    "KONTIKI_ADVERTISE",
    "KONTIKI_REQUIREPASS",
    "KONTIKI_REQUIREPASS_FILE",
    "KONTIKI_REQUIREPASS_OLD_FILE",
    "KONTIKI_CLUSTER_SECRET",
    "KONTIKI_CLUSTER_SECRET_FILE",
    "KONTIKI_CLUSTER_SECRET_OLD_FILE",
    "KONTIKI_TLS_AUTHORITY",
    "KONTIKI_TLS_CERTIFICATE",
    "KONTIKI_TLS_KEY",
    "KONTIKI_TLS_SERVER_NAME",
    "KONTIKI_TLS_PEER_CERTIFICATES",
    "KONTIKI_TLS_LISTEN",
    "KONTIKI_TLS_MODE",
];

/// Connection options. Flags override the environment, which overrides the file.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct AddressArgs {
    /// gRPC address of any node [default: that of the node in --config, or 127.0.0.1:7101].
    #[arg(long, env = "KONTIKI_ADDR", value_name = "HOST:PORT")]
    pub(crate) addr: Option<String>,
    /// A node's configuration file, from which to take the address, password, secret and TLS
    /// settings.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Timeout in seconds.
    #[arg(long, default_value_t = 10.0)]
    pub(crate) timeout: f64,
    #[command(flatten)]
    pub(crate) credentials: CredentialArgs,
}

/// Client credentials and TLS trust settings.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct CredentialArgs {
    /// The client password or the cluster secret. A flag is visible in the process list, so prefer
    /// a file or the environment.
    #[arg(long, env = "KONTIKI_PASSWORD", hide_env_values = true, help_heading = "Access")]
    pub(crate) password: Option<String>,
    /// File whose first line is the client password.
    #[arg(
        long,
        env = "KONTIKI_PASSWORD_FILE",
        alias = "requirepass-file",
        value_name = "FILE",
        help_heading = "Access"
    )]
    pub(crate) password_file: Option<PathBuf>,
    /// File whose first line is the cluster secret, used if there is no password [env:
    /// KONTIKI_CLUSTER_SECRET_FILE].
    #[arg(long, value_name = "FILE", help_heading = "Access")]
    pub(crate) cluster_secret_file: Option<PathBuf>,
    /// Certificate of the CA that signs the nodes' certificates (PEM). Enables TLS [env:
    /// KONTIKI_TLS_AUTHORITY].
    #[arg(long, value_name = "FILE", help_heading = "Access")]
    pub(crate) tls_authority: Option<PathBuf>,
    /// Client certificate chain (PEM), if the nodes require one [env: KONTIKI_TLS_CERTIFICATE].
    #[arg(long, value_name = "FILE", help_heading = "Access")]
    pub(crate) tls_certificate: Option<PathBuf>,
    /// Private key for the certificate (PEM) [env: KONTIKI_TLS_KEY].
    #[arg(long, value_name = "FILE", help_heading = "Access")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Name to verify in the nodes' certificates [default: the host of the address] [env:
    /// KONTIKI_TLS_SERVER_NAME].
    #[arg(long, value_name = "NAME", help_heading = "Access")]
    pub(crate) tls_server_name: Option<String>,
}

impl AddressArgs {
    /// Resolves the arguments and the process environment into connection settings.
    pub(crate) fn connector(&self) -> Result<Connector> {
        self.connector_with_env(std::env::vars())
    }

    fn connector_with_env(
        &self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Connector> {
        let environment: Vec<_> = environment
            .into_iter()
            .filter(|(name, value)| NODE_VARIABLES.contains(&name.as_str()) && !value.is_empty())
            .collect();
        let has_authority = self.credentials.tls_authority.is_some()
            || environment.iter().any(|(name, _)| name == "KONTIKI_TLS_AUTHORITY");
        let config =
            Config::load(self.config.as_deref(), environment, &self.credentials.settings())?;
        let token = self.credentials.token(&config)?;
        // A node serves TLS only if it has a certificate, so a CA in its file alone does not enable
        // TLS. A CA given by flag or environment does.
        let tls = match has_authority || config.tls_certificate.is_some() {
            // Other nodes may not have TLS yet.
            true if config.tls_mode == TlsMode::Allow
                && self.credentials.tls_authority.is_none() =>
            {
                None
            }
            true => {
                Some(tls(&config, self.credentials.tls_certificate.is_some() || token.is_none())?)
            }
            false => None,
        };
        let addr = match &self.addr {
            Some(addr) => addr.clone(),
            None => own_address(&config, tls.is_some())?,
        };
        Connector::new(addr, self.call_timeout(), token, tls)
    }

    /// Returns the call timeout.
    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_secs_f64(self.timeout.clamp(0.001, 86_400.0))
    }
}

impl CredentialArgs {
    /// Reads the credentials from the environment, for commands that lack these flags.
    pub(crate) fn from_env() -> Self {
        Self {
            password: std::env::var("KONTIKI_PASSWORD").ok(),
            password_file: std::env::var_os("KONTIKI_PASSWORD_FILE").map(PathBuf::from),
            ..Self::default()
        }
    }

    /// Returns the flags that are also node settings.
    fn settings(&self) -> ConfigArgs {
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let values = [
            ("tls_authority", text(&self.tls_authority)),
            ("tls_certificate", text(&self.tls_certificate)),
            ("tls_key", text(&self.tls_key)),
            ("tls_server_name", self.tls_server_name.clone()),
        ];
        values.into_iter().fold(ConfigArgs::default(), |flags, (field, text)| match text {
            Some(text) => flags.with(field, text),
            None => flags,
        })
    }

    /// Returns the password if there is one, otherwise the cluster secret. Either authorizes CLI
    /// calls.
    fn token(&self, config: &Config) -> Result<Option<Secret>> {
        let config_with = |password_file: Option<&PathBuf>, secret_file: Option<&PathBuf>| Config {
            requirepass_file: password_file.cloned(),
            cluster_secret_file: secret_file.cloned(),
            ..Config::default()
        };
        if let Some(password) = self.password.as_ref().filter(|password| !password.is_empty()) {
            return Ok(Some(Secret::new(password.as_bytes())));
        }
        let is_set = |path: &&PathBuf| !path.as_os_str().is_empty();
        if let Some(path) = self.password_file.as_ref().filter(is_set) {
            return Ok(config_with(Some(path), None).password()?);
        }
        if let Some(path) = &self.cluster_secret_file {
            return Ok(config_with(None, Some(path)).shared_secret()?);
        }
        match config.password()? {
            Some(password) => Ok(Some(password)),
            None => Ok(config.shared_secret()?),
        }
    }
}

/// Loads the client's TLS settings. The certificate and key are loaded only if needed, since a user
/// who knows the password may not be allowed to read the node's key.
fn tls(config: &Config, with_identity: bool) -> Result<Tls> {
    let identity = config.tls_certificate.as_deref().zip(config.tls_key.as_deref());
    let identity = identity.filter(|_| with_identity);
    let files = Tls::from_files(identity, config.tls_authority.as_deref())?;
    Ok(Tls { server_name: config.tls_server_name.clone(), ..files })
}

/// Returns the gRPC address at which a node with this configuration is reachable from its own host.
fn own_address(config: &Config, has_tls: bool) -> Result<String> {
    let listen = match config.listen.as_deref() {
        Some(OFF) => &config.tls_listen,
        _ => &config.listen,
    };
    let (listen, offset) = match (&config.listen_grpc, listen, config.id) {
        (Some(listen), _, _) => (listen.clone(), 0),
        (None, Some(listen), _) => (listen.clone(), 100),
        (None, None, Some(id)) => (format!("127.0.0.1:{}", id.saturating_add(7000)), 100),
        (None, None, None) => return Ok(DEFAULT_ADDRESS.to_owned()),
    };
    let parts = listen.rsplit_once(':').and_then(|(host, port)| {
        let port = port.parse::<u16>().ok()?.checked_add(offset)?;
        Some((host, port))
    });
    let (host, port) = parts.with_context(|| {
        format!(
            "cannot derive the gRPC port from the node's settings ({listen})\nhint: pass --addr"
        )
    })?;
    // The certificate is issued for the advertised name, so connect to that.
    let name = config.advertise_grpc.as_ref().or(config.advertise.as_ref());
    let name = name.filter(|_| has_tls && config.tls_server_name.is_none());
    if let Some(name) = name {
        return Ok(match name.rsplit_once(':') {
            Some((_, mapped))
                if mapped.parse::<u16>().is_ok() && config.advertise_grpc.is_some() =>
            {
                name.clone()
            }
            // Remapped ports keep their offsets from each other.
            Some((host, mapped)) => match mapped.parse::<u16>() {
                Ok(mapped) if !host.contains(':') || host.ends_with(']') => {
                    format!("{host}:{}", mapped.saturating_add(offset))
                }
                _ => format!("[{name}]:{port}"),
            },
            None => format!("{name}:{port}"),
        });
    }
    let host = match host {
        "0.0.0.0" => "127.0.0.1",
        "[::]" => "[::1]",
        host => host,
    };
    Ok(format!("{host}:{port}"))
}

/// Connects to the cluster that the arguments specify.
pub(crate) fn connect(address: &AddressArgs) -> Result<blocking::Client> {
    address.connector()?.connect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connector(args: &AddressArgs, environment: &[(&str, &str)]) -> Connector {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        args.connector_with_env(environment.iter().map(owned)).expect("valid settings")
    }

    fn file(text: &str) -> (tempfile::TempDir, AddressArgs) {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("kontiki.toml");
        std::fs::write(dir.path().join("authority.pem"), "PEM").expect("writable");
        let text = text.replace("DIR", &dir.path().display().to_string());
        std::fs::write(&path, text).expect("writable");
        (dir, AddressArgs { config: Some(path), ..AddressArgs::default() })
    }

    #[test]
    fn defaults_to_first_local_node() {
        let resolved = connector(&AddressArgs::default(), &[("KONTIKI_MEMORY", "rubbish")]);
        assert_eq!(resolved.addr, "127.0.0.1:7101");
        assert!(resolved.options().token.is_none() && resolved.options().tls.is_none());
    }

    #[test]
    fn derives_address_from_node_config() {
        for (text, address) in [
            ("id = 3", "127.0.0.1:7103"),
            ("listen = \"10.0.0.1:7001\"", "10.0.0.1:7101"),
            ("listen = \"0.0.0.0:7001\"", "127.0.0.1:7101"),
            ("listen = \"[::]:7001\"", "[::1]:7101"),
            ("listen = \"0.0.0.0:7001\"\nadvertise = \"node1\"", "127.0.0.1:7101"),
            (
                "listen = \"off\"\ntls-listen = \"10.0.0.1:7401\"\ntls-certificate = \"c\"\n\
                 tls-key = \"k\"\ntls-authority = \"DIR/authority.pem\"\nrequirepass = \"p\"",
                "10.0.0.1:7501",
            ),
            ("listen-grpc = \"10.0.0.1:9000\"\nlisten = \"10.0.0.1:7001\"", "10.0.0.1:9000"),
        ] {
            let (_dir, args) = file(text);
            assert_eq!(connector(&args, &[]).addr, address, "{text}");
            let values = AddressArgs { addr: Some("other:1".to_owned()), ..args };
            assert_eq!(connector(&values, &[]).addr, "other:1", "{text}");
        }
    }

    #[test]
    fn tls_uses_advertised_name() {
        let text = "listen = \"0.0.0.0:7001\"\nadvertise = \"node1\"\ntls-key = \"none\"\n\
                    tls-certificate = \"none\"\ntls-authority = \"DIR/authority.pem\"\n\
                    requirepass = \"p\"";
        let (_dir, args) = file(text);
        let resolved = connector(&args, &[]);
        assert_eq!(resolved.addr, "node1:7101");
        let tls = resolved.options().tls.expect("TLS is enabled");
        assert!(tls.identity.is_none(), "a password is enough, and the key is not read");
        let (_dir, args) = file(&format!("{text}\ntls-server-name = \"all\""));
        assert_eq!(connector(&args, &[]).addr, "127.0.0.1:7101");
    }

    #[test]
    fn flags_override_environment_and_file() {
        let (_dir, mut args) = file("requirepass = \"file\"\ncluster-secret = \"secret\"");
        let token = |args: &AddressArgs, environment: &[(&str, &str)]| {
            let token = connector(args, environment).options().token.expect("token is set");
            String::from_utf8(token.as_bytes().to_vec()).expect("text")
        };
        assert_eq!(token(&args, &[]), "file");
        assert_eq!(token(&args, &[("KONTIKI_REQUIREPASS", "environment")]), "environment");
        args.credentials.password = Some("flag".to_owned());
        assert_eq!(token(&args, &[("KONTIKI_REQUIREPASS", "environment")]), "flag");
    }
}
