//! A directory with credentials, which is also the home of the commands that run in it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use kontiki_net::{Secret, Tls};
use kontiki_testkit::process::Process;
use tempfile::TempDir;

use crate::support::{kontiki, run, temp_dir, until};

pub(super) const PASSWORD: &str = "swordfish";
pub(super) const SECRET: &str = "among-nodes";

/// The flags that give a server its certificate.
pub(super) const TLS: &str =
    "--tls-authority authority.pem --tls-certificate node.pem --tls-key node.key";

const PAGE: &str = include_str!("../../../../../docs/operate/security.md");

pub(super) struct Home {
    pub(super) dir: PathBuf,
    _root: TempDir,
}

impl Home {
    pub(super) fn new() -> Self {
        let (_root, dir) = temp_dir();
        for (name, text) in [("password", PASSWORD), ("secret", SECRET), ("in", "row\n")] {
            fs::write(dir.join(name), text).expect("a file");
        }
        Self { dir, _root }
    }

    /// Also creates a CA and a node's certificate, by the commands of the security page.
    pub(super) fn with_certificates() -> Self {
        let home = Self::new();
        let blocks = PAGE.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
        for script in blocks.take(2) {
            home.succeed(&format!("NODE=node ADDRESS=127.0.0.1\n{script}"));
        }
        home
    }

    /// Returns a shell that runs `script` here, with the binary in `$K`.
    pub(super) fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&self.dir);
        shell.env("K", kontiki()).env("HOME", &self.dir);
        shell
    }

    #[track_caller]
    pub(super) fn succeed(&self, script: &str) -> String {
        let (passes, output) = run(&mut self.shell(script)).expect("a shell");
        assert!(passes, "{script}: {output}");
        output
    }

    #[track_caller]
    pub(super) fn fail(&self, script: &str) -> String {
        let (passes, output) = run(&mut self.shell(script)).expect("a shell");
        assert!(!passes, "{script}: {output}");
        output
    }

    /// Starts `kontiki` with these arguments. `name` is that of its log.
    pub(super) fn start(&self, name: &str, arguments: &str) -> Process {
        let command = self.shell(&format!("exec \"$K\" {arguments}"));
        Process::start(command, &self.dir.join(format!("log-{name}")))
    }

    /// Starts a server, and waits until it listens.
    pub(super) fn serve(&self, name: &str, arguments: &str) -> Process {
        let mut server = self.start(name, arguments);
        until(arguments, || {
            assert!(server.is_running(), "{arguments}: {}", server.stderr());
            server.stdout().ends_with('\n').then_some(())
        });
        server
    }

    pub(super) fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.dir.join(name)).expect(name).permissions().mode() & 0o777
    }

    /// Returns the credentials of a caller that uses TLS.
    pub(super) fn tls(&self, has_certificate: bool) -> Tls {
        let [chain, key, authority] =
            ["node.pem", "node.key", "authority.pem"].map(|name| self.dir.join(name));
        Tls::from_files(has_certificate.then_some((&*chain, &*key)), Some(&authority))
            .expect("certificates")
    }
}

/// Returns the address that a server has printed after `label`.
pub(super) fn address(server: &Process, label: &str) -> String {
    let output = server.stdout();
    output.split_whitespace().skip_while(|word| *word != label).nth(1).expect(label).to_owned()
}

/// The credentials that a caller presents.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    pub(super) token: Option<&'static str>,
    pub(super) tls: Option<Tls>,
}

impl Caller {
    pub(super) fn secret(&self) -> Option<Secret> {
        self.token.map(Secret::new)
    }

    pub(super) fn has_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.identity.is_some())
    }
}
