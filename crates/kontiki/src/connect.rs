//! Cluster connections for CLI commands.
//!
//! Resolves the address, password and TLS settings from flags, the environment or a node's
//! configuration file. Every command that contacts a cluster connects through this module.
//!
//! Flags come first. `--config` is a flag too, so its file beats the environment, which may describe
//! another store. A node has the opposite order.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use kontiki_client::{Secret, Tls, blocking};
use kontiki_net::{ClientCertificates, TlsMode};
use kontiki_terminal::Connector;

use crate::config::{Config, ConfigArgs, OFF};

/// The default gRPC address: that of the first local node.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7101";

/// The node's environment variables that also determine how to connect to it. Clients ignore the
/// others, so that an invalid node setting cannot break a client.
pub(crate) const NODE_VARIABLES: [&str; 18] = [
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
    "KONTIKI_TLS_CLIENT_CERTIFICATES",
    "KONTIKI_TLS_LISTEN",
    "KONTIKI_TLS_MODE",
];

/// The variables that only clients read.
const ADDR: &str = "KONTIKI_ADDR";
const PASSWORD: &str = "KONTIKI_PASSWORD";
const PASSWORD_FILE: &str = "KONTIKI_PASSWORD_FILE";

/// The environment variables that determine a connection, by name.
type Variables = BTreeMap<String, String>;

/// Connection options.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct AddressArgs {
    /// gRPC address of any node [default: that of the node in --config, or 127.0.0.1:7101] [env:
    /// KONTIKI_ADDR].
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) addr: Option<String>,
    /// A node's configuration file, from which to take the address, password, secret and TLS
    /// settings. It overrides the environment.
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
    /// The client password or the cluster secret. A flag is briefly visible in the process list, so
    /// prefer a file or the environment [env: KONTIKI_PASSWORD].
    #[arg(long, help_heading = "Access")]
    pub(crate) password: Option<String>,
    /// File whose first line is the client password [env: KONTIKI_PASSWORD_FILE].
    #[arg(long, alias = "requirepass-file", value_name = "FILE", help_heading = "Access")]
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
        let variables = connection_variables(environment);
        let file = self.config.as_deref();
        let (config, token, tls) = self.credentials.resolve(file, usable(file, &variables)?)?;
        let addr = match (&self.addr, variables.get(ADDR), file) {
            (Some(addr), _, _) | (None, Some(addr), None) => addr.clone(),
            // The file may be that of a node on the default port, or hold only credentials.
            (None, Some(addr), Some(file)) if !has_address(&config) && addr != DEFAULT_ADDRESS => {
                bail!(
                    "{} sets no address, which means {DEFAULT_ADDRESS}, but {ADDR} is {addr}\n\
                     hint: choose the store with --addr",
                    file.display()
                )
            }
            _ => own_address(&config, tls.is_some())?,
        };
        Connector::new(addr, self.call_timeout(), token, tls)
    }

    /// Returns the call timeout.
    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_secs_f64(self.timeout.clamp(0.001, 86_400.0))
    }
}

/// Selects the non-empty variables that determine a connection.
pub(crate) fn connection_variables(
    environment: impl IntoIterator<Item = (String, String)>,
) -> Variables {
    let is_known = |name: &str| {
        NODE_VARIABLES.contains(&name) || [ADDR, PASSWORD, PASSWORD_FILE].contains(&name)
    };
    environment.into_iter().filter(|(name, value)| is_known(name) && !value.is_empty()).collect()
}

/// Returns the variables that `--config` does not override.
///
/// They can only supply what the file lacks altogether, as for a node whose secrets are in its
/// environment. If they include an address, they describe a store of their own, and none applies.
pub(crate) fn usable(file: Option<&Path>, variables: &Variables) -> Result<Variables> {
    if file.is_none() {
        return Ok(variables.clone());
    }
    if variables.contains_key(ADDR) {
        return Ok(Variables::new());
    }
    let config = Config::read(file)?;
    let has_token = config.requirepass.is_some()
        || config.requirepass_file.is_some()
        || config.cluster_secret.is_some()
        || config.cluster_secret_file.is_some();
    let is_overridden = |name: &str| match name.trim_start_matches("KONTIKI_") {
        "ID" => config.id.is_some(),
        "LISTEN" | "LISTEN_GRPC" | "TLS_LISTEN" | "ADVERTISE" => has_address(&config),
        name if name.starts_with("TLS_") => config.tls_key.is_some(),
        _ => has_token,
    };
    let mut usable = variables.clone();
    usable.retain(|name, _| !is_overridden(name));
    Ok(usable)
}

fn has_address(config: &Config) -> bool {
    config.listen_grpc.is_some() || config.listen.is_some() || config.id.is_some()
}

impl CredentialArgs {
    /// Returns the node's settings, the credential and the TLS settings. These flags override
    /// `variables`, which override the file.
    pub(crate) fn resolve(
        &self,
        file: Option<&Path>,
        variables: Variables,
    ) -> Result<(Config, Option<Secret>, Option<Tls>)> {
        let has_authority =
            self.tls_authority.is_some() || variables.contains_key("KONTIKI_TLS_AUTHORITY");
        let config = Config::load(file, variables.clone(), &self.settings())?;
        let token = self.token(&variables, &config)?;
        let with_identity = self.tls_certificate.is_some()
            || variables.contains_key("KONTIKI_TLS_CERTIFICATE")
            || config.tls_client_certificates == ClientCertificates::Required
            || token.is_none();
        // A node serves TLS only if it has a certificate, so a CA in its file alone does not enable
        // TLS. A CA given by flag or environment does.
        let tls = match has_authority || config.tls_certificate.is_some() {
            // Other nodes may not have TLS yet.
            true if config.tls_mode == TlsMode::Allow && self.tls_authority.is_none() => None,
            true => Some(tls(&config, with_identity)?),
            false => None,
        };
        Ok((config, token, tls))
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
    fn token(&self, variables: &Variables, config: &Config) -> Result<Option<Secret>> {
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
        if let Some(password) = variables.get(PASSWORD) {
            return Ok(Some(Secret::new(password.as_bytes())));
        }
        if let Some(path) = variables.get(PASSWORD_FILE) {
            return Ok(config_with(Some(&path.into()), None).password()?);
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

    fn token(args: &AddressArgs, environment: &[(&str, &str)]) -> Option<String> {
        let token = connector(args, environment).options().token?;
        Some(String::from_utf8(token.as_bytes().to_vec()).expect("text"))
    }

    #[test]
    fn environment_applies_without_a_file() {
        let environment = [(ADDR, "other:1"), (PASSWORD, "environment")];
        let mut args = AddressArgs::default();
        assert_eq!(connector(&args, &environment).addr, "other:1");
        assert_eq!(token(&args, &environment).as_deref(), Some("environment"));
        (args.addr, args.credentials.password) = (Some("flag:1".into()), Some("flag".into()));
        assert_eq!(connector(&args, &environment).addr, "flag:1");
        assert_eq!(token(&args, &environment).as_deref(), Some("flag"));
    }

    #[test]
    fn file_overrides_every_address_in_the_environment() {
        for text in ["port = 7002", "id = 2", "listen-grpc = \"127.0.0.1:7102\""] {
            let (_dir, args) = file(text);
            for variable in [
                (ADDR, "other:1"),
                ("KONTIKI_LISTEN", "127.0.0.1:9001"),
                ("KONTIKI_LISTEN_GRPC", "127.0.0.1:9101"),
                ("KONTIKI_ID", "5"),
            ] {
                let addr = connector(&args, &[variable]).addr;
                assert_eq!(addr, "127.0.0.1:7102", "{text}, {variable:?}");
            }
        }
    }

    #[test]
    fn file_without_an_address_conflicts_with_the_variable() {
        let (_dir, args) = file("requirepass = \"file\"");
        let resolved = args.connector_with_env([(ADDR.to_owned(), "other:1".to_owned())]);
        assert!(resolved.is_err_and(|error| error.to_string().contains("--addr")));
        assert_eq!(connector(&args, &[(ADDR, DEFAULT_ADDRESS)]).addr, DEFAULT_ADDRESS);
    }

    #[test]
    fn flags_override_the_file_which_overrides_the_environment() {
        let (_dir, mut args) = file("cluster-secret = \"file\"");
        for name in [PASSWORD, PASSWORD_FILE, "KONTIKI_REQUIREPASS", "KONTIKI_CLUSTER_SECRET"] {
            assert_eq!(token(&args, &[(name, "environment")]).as_deref(), Some("file"), "{name}");
        }
        args.credentials.password = Some("flag".to_owned());
        assert_eq!(token(&args, &[(PASSWORD, "environment")]).as_deref(), Some("flag"));
    }

    #[test]
    fn environment_completes_a_file_unless_it_names_a_store() {
        let (_dir, args) = file("");
        let own = [("KONTIKI_ID", "2"), ("KONTIKI_REQUIREPASS", "environment")];
        assert_eq!(connector(&args, &own).addr, "127.0.0.1:7102");
        assert_eq!(token(&args, &own).as_deref(), Some("environment"));

        let (_dir, args) = file("port = 7002");
        let other = [(ADDR, "other:1"), (PASSWORD, "other"), ("KONTIKI_TLS_AUTHORITY", "none")];
        let options = connector(&args, &other).options();
        assert!(options.token.is_none() && options.tls.is_none());
    }
}
