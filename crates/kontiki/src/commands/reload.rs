//! Reloading of credentials and `replicas` on SIGHUP, and of certificates when their files change.
//!
//! The node rereads them from the same sources as at startup. Open connections are not affected.

use std::io::{IsTerminal, stderr, stdin, stdout};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use kontiki_net::{CertificateFault, LiveSecurity, Secret, Security, Tls};
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tracing::{error, warn};

use crate::config::{Config, ConfigArgs};

/// The interval between reads of the certificate files. A change must last for two reads, since the
/// certificate and its key may be replaced one after the other.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(2);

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
    pub(crate) security: LiveSecurity,
    pub(crate) replicas: watch::Sender<Option<usize>>,
}

impl Reloader {
    /// Reloads on each SIGHUP or new certificate. Returns when the terminal has hung up, and the
    /// process should then exit.
    pub(crate) async fn run(self, mut hangups: Signal) {
        let terminals = Terminals::detect();
        warn_about_old_secrets(&self.security.now());
        let mut config = self.startup_config.clone();
        loop {
            tokio::select! {
                Some(()) = hangups.recv() => {}
                () = self.watch_certificates(&config) => {}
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
                    crate::error_chain(&error)
                ),
            }
            warn_about_old_secrets(&self.security.now());
        }
    }

    /// Reloads the certificate, its key and the CA whenever their files change. Never returns.
    async fn watch_certificates(&self, config: &Config) {
        if config.tls_certificate.is_none() {
            return std::future::pending().await;
        }
        let files = [&config.tls_certificate, &config.tls_key, &config.tls_authority];
        let read = || files.map(|path| std::fs::read(path.as_ref()?).ok());
        let (mut previous, mut handled) = (read(), read());
        loop {
            tokio::time::sleep(CERTIFICATE_POLL_INTERVAL).await;
            let contents = read();
            let is_stable = std::mem::replace(&mut previous, contents.clone()) == contents;
            if !is_stable || std::mem::replace(&mut handled, contents.clone()) == contents {
                continue;
            }
            let current = Security::clone(&self.security.now());
            match load_tls(config).and_then(|tls| self.install(Security { tls, ..current })) {
                Ok(changes) if changes.is_empty() => {}
                Ok(changes) => warn!("files changed; reloaded: {}", changes.join(", ")),
                Err(error) => error!(
                    "the certificate files cannot be loaded, and the old certificate stays in use: {}",
                    crate::error_chain(&error)
                ),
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
        }
        if let Some(tls) = &security.tls {
            let is_fatal = |fault: &&CertificateFault| {
                !matches!(fault, CertificateFault::ExpiresSoon(_) | CertificateFault::OtherName(_))
            };
            let report = tls.examine(None, SystemTime::now())?;
            if let Some(fault) = report.faults.iter().find(is_fatal) {
                bail!("the certificate {fault}");
            }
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
        peer_certificates: config.tls_peer_certificates,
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
