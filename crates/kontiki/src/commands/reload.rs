//! Reloading of credentials and placement on SIGHUP, and of credentials when their files change.
//!
//! The node rereads them from the same sources as at startup. Open connections are not affected.

use std::io::{IsTerminal, stderr, stdin, stdout};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use kontiki_net::{CertificateFault, LiveSecurity, Secret, Security, Tls, TlsMode};
use kontiki_node::AutomationSettings;
use kontiki_terminal::error_chain;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tracing::{error, warn};

use crate::config::{Config, ConfigArgs};

/// The interval between reads of the credential files. A change must last for two reads, since the
/// certificate and its key may be replaced one after the other.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Records which of stdin, stdout and stderr were terminals at startup, to distinguish a terminal
/// hangup from a reload request.
pub(crate) struct Terminals([bool; 3]);

impl Terminals {
    pub(crate) fn detect() -> Self {
        Self([stdin().is_terminal(), stdout().is_terminal(), stderr().is_terminal()])
    }

    pub(crate) fn have_hung_up(&self) -> bool {
        let Self(now) = Self::detect();
        self.0.iter().zip(now).any(|(was, is)| *was && !is)
    }
}

/// The node's configuration sources, its startup configuration and its live credentials.
pub(crate) struct Reloader {
    pub(crate) file: Option<PathBuf>,
    pub(crate) flags: ConfigArgs,
    pub(crate) startup_config: Config,
    /// The host at which peers reach the node, if known.
    pub(crate) host: Option<String>,
    pub(crate) security: LiveSecurity,
    pub(crate) replicas: watch::Sender<Option<usize>>,
    pub(crate) automation: watch::Sender<AutomationSettings>,
}

impl Reloader {
    /// Reloads on each SIGHUP or changed file. Returns when the terminal has hung up, and the
    /// process should then exit.
    pub(crate) async fn run(self, mut hangups: Signal) {
        let terminals = Terminals::detect();
        warn_about_old_secrets(&self.security.now());
        let mut config = self.startup_config.clone();
        loop {
            tokio::select! {
                Some(()) = hangups.recv() => {}
                () = self.watch_credentials(&config) => {}
            }
            if terminals.have_hung_up() {
                return;
            }
            // Log at `warn`, so that credential changes are visible at the default level.
            match self.reload(&mut config) {
                Ok(changes) => warn!("SIGHUP: {changes}"),
                Err(error) => error!(
                    "SIGHUP: reload failed; the passwords, secrets and certificates stay as they \
                     were: {}",
                    error_chain(&error)
                ),
            }
            warn_about_old_secrets(&self.security.now());
        }
    }

    /// Reloads each credential when its files change, as Kubernetes updates a mounted Secret
    /// without a signal. An invalid credential does not hold up the others. Never returns.
    async fn watch_credentials(&self, config: &Config) {
        let password = [&config.requirepass_file, &config.requirepass_old_file];
        let secret = [&config.cluster_secret_file, &config.cluster_secret_old_file];
        let tls = [&config.tls_certificate, &config.tls_key, &config.tls_authority];
        tokio::join!(
            self.watch("password", &password, |it| Ok(Security {
                password: config.password()?,
                ..it
            })),
            self.watch("cluster secret", &secret, |it| Ok(Security {
                secret: config.shared_secret()?,
                ..it
            })),
            self.watch("certificate", &tls, |it| Ok(Security { tls: load_tls(config)?, ..it })),
        );
    }

    /// Applies `load` to the credentials whenever `files` change. Never returns.
    async fn watch(
        &self,
        name: &str,
        files: &[&Option<PathBuf>],
        load: impl Fn(Security) -> Result<Security>,
    ) {
        let files: Vec<&PathBuf> = files.iter().copied().flatten().collect();
        // Reading a pipe again could block the node.
        if files.is_empty() || files.iter().any(|path| path.exists() && !path.is_file()) {
            return std::future::pending().await;
        }
        let read = || files.iter().map(|path| std::fs::read(path).ok()).collect::<Vec<_>>();
        // The files may have changed since they were loaded.
        let (mut contents, mut is_loaded, mut is_reported) = (read(), false, false);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if std::mem::replace(&mut contents, read()) != contents {
                (is_loaded, is_reported) = (false, false);
            } else if !is_loaded {
                let result =
                    load(Security::clone(&self.security.now())).and_then(|it| self.install(it));
                // A failure is retried, since a certificate may not be valid yet.
                is_loaded = result.is_ok();
                match result {
                    Ok(changes) if changes.is_empty() => {}
                    Ok(changes) => {
                        warn!("files changed; reloaded: {}", changes.join(", "));
                        warn_about_old_secrets(&self.security.now());
                    }
                    Err(_) if std::mem::replace(&mut is_reported, true) => {}
                    Err(error) => error!(
                        "the {name} files cannot be loaded, and the old {name} stays in use: {}",
                        error_chain(&error)
                    ),
                }
            }
        }
    }

    /// Reloads all that SIGHUP covers, and stores the new configuration in `current`.
    fn reload(&self, current: &mut Config) -> Result<String> {
        let config = Config::load(self.file.as_deref(), std::env::vars(), &self.flags)?;
        let mut changes = self.install(security(&config)?)?;
        if config.replicas != current.replicas {
            self.replicas.send_replace(config.replicas);
            changes.push("replicas");
        }
        if config.automation() != current.automation() {
            self.automation.send_replace(config.automation());
            changes.push("groups, replace-after");
        }
        let mut text = match changes.is_empty() {
            true => "no password, secret or certificate has changed".to_owned(),
            false => format!("reloaded: {}", changes.join(", ")),
        };
        let others = self.startup_config.differences(&config);
        if !others.is_empty() {
            text += &format!("; changed, but requires a restart: {}", others.join(", "));
        }
        *current = config;
        Ok(text)
    }

    /// Validates new credentials and puts them into effect. Returns those that have changed.
    fn install(&self, mut security: Security) -> Result<Vec<&'static str>> {
        let before = self.security.now();
        if let (Some(tls), Some(before)) = (&mut security.tls, &before.tls) {
            tls.peer_certificates = before.peer_certificates;
            self.check_replacement(before, tls)?;
        }
        if security.password.is_none() != before.password.is_none()
            || security.secret.is_none() != before.secret.is_none()
        {
            bail!("adding or removing the password or the cluster secret requires a restart");
        }
        let changes = changed_credentials(&before, &security);
        self.security.replace(security)?;
        Ok(changes)
    }

    /// Fails if `new` differs from `old`, and peers would reject it.
    fn check_replacement(&self, old: &Tls, new: &Tls) -> Result<()> {
        if old.identity == new.identity
            && old.authority == new.authority
            && old.server_name == new.server_name
        {
            return Ok(());
        }
        let examine = |tls: &Tls| {
            tls.examine(tls.server_name.as_deref().or(self.host.as_deref()), SystemTime::now())
        };
        let is_fatal = |fault: &&CertificateFault| match fault {
            CertificateFault::ExpiresSoon(_) => false,
            // If the old certificate lacks the name too, peers use another, from their `peer`.
            CertificateFault::OtherName(_) => {
                !examine(old).is_ok_and(|it| it.faults.contains(fault))
            }
            _ => true,
        };
        match examine(new)?.faults.iter().find(is_fatal) {
            Some(fault) => bail!("the certificate {fault}"),
            None => Ok(()),
        }
    }
}

/// Loads the passwords, secrets and certificates that the configuration specifies.
pub(crate) fn security(config: &Config) -> Result<Security> {
    Ok(Security {
        secret: config.shared_secret()?,
        password: config.password()?,
        tls: load_tls(config)?,
    })
}

fn load_tls(config: &Config) -> Result<Option<Tls>> {
    let (Some(certificate), Some(key)) = (&config.tls_certificate, &config.tls_key) else {
        return Ok(None);
    };
    let files = Tls::from_files(Some((certificate, key)), config.tls_authority.as_deref())?;
    Ok(Some(Tls {
        server_name: config.tls_server_name.clone(),
        peer_certificates: config.tls_peer_certificates && config.tls_mode == TlsMode::Require,
        ..files
    }))
}

/// Lists the credentials that differ, for the log.
fn changed_credentials(before: &Security, now: &Security) -> Vec<&'static str> {
    let (old, new) = (before.tls.as_ref(), now.tls.as_ref());
    let identity = |tls: Option<&Tls>| tls.and_then(|tls| tls.identity.clone());
    let authority = |tls: Option<&Tls>| tls.and_then(|tls| tls.authority.clone());
    let credentials = [
        (before.password != now.password, "the client password"),
        (before.secret != now.secret, "the cluster secret"),
        (identity(old) != identity(new), "the certificate"),
        (authority(old) != authority(new), "the CA certificate"),
    ];
    credentials.into_iter().filter(|(differs, _)| *differs).map(|(_, name)| name).collect()
}

fn warn_about_old_secrets(security: &Security) {
    let has_previous =
        |secret: &Option<Secret>| secret.as_ref().is_some_and(|s| s.previous().is_some());
    if has_previous(&security.password) {
        warn!("the old client password is still accepted, until requirepass-old-file is removed");
    }
    if has_previous(&security.secret) {
        warn!("the old cluster secret is still accepted, until cluster-secret-old-file is removed");
    }
}
