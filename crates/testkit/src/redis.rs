//! Reference servers for differential tests.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::process::Process;
use crate::skip::{report_skip, skipped};
use crate::{ports, wait};

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A server that Kontiki is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reference {
    /// Redis 7.4: the program that `KONTIKI_REDIS_7` names, or a `redis-server` of that version in `PATH`.
    Redis7,
    /// Redis 8.8: the program that `KONTIKI_REDIS_8` names.
    Redis8,
    /// Valkey 9.1: the program that `KONTIKI_VALKEY` names.
    Valkey,
    /// The `redis-server` in `PATH`, of any version.
    Installed,
}

impl Reference {
    /// All reference servers.
    pub const ALL: [Self; 3] = [Self::Redis7, Self::Redis8, Self::Valkey];

    /// Returns the server's program. If its variable is not set, reports the test as skipped, even
    /// in CI, which can install these servers only where it has micromamba.
    pub fn program(self) -> Option<OsString> {
        let variable = match self {
            Self::Installed => return Some("redis-server".into()),
            Self::Redis7 if installed_version().starts_with("7.4.") => {
                return Self::Installed.program();
            }
            Self::Redis7 => "KONTIKI_REDIS_7",
            Self::Redis8 => "KONTIKI_REDIS_8",
            Self::Valkey => "KONTIKI_VALKEY",
        };
        let program = std::env::var_os(variable).filter(|program| !program.is_empty());
        if program.is_none() {
            report_skip(&format!("{variable} does not name a server program"));
        }
        program
    }
}

/// Returns the version of the `redis-server` in `PATH`, or an empty string.
fn installed_version() -> String {
    let output = Command::new("redis-server").arg("--version").output();
    let text =
        output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default();
    text.split(' ').find_map(|word| word.strip_prefix("v=")).unwrap_or_default().to_owned()
}

/// A server process without persistence on a free loopback port, killed on drop.
pub struct RedisServer {
    _process: Process,
    address: SocketAddr,
}

impl RedisServer {
    /// Starts Redis 7.4 with extra command-line arguments, and waits until it listens.
    ///
    /// If Redis is not installed, reports the test as [skipped] and returns `None`.
    ///
    /// # Panics
    /// Panics if the server is installed but does not start.
    pub fn start(arguments: &[&str]) -> Option<Self> {
        Self::start_reference(Reference::Redis7, arguments)
    }

    /// Starts the given server, like [`Self::start`].
    ///
    /// # Panics
    /// Panics if the server is installed but does not start.
    pub fn start_reference(reference: Reference, arguments: &[&str]) -> Option<Self> {
        let program = reference.program()?;
        let address = ports::free_address().expect("a free port");
        let mut command = Command::new(&program);
        command.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1"]);
        command.args(["--save", "", "--appendonly", "no"]).args(arguments);
        let mut process = match Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
        {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                skipped(&format!("{} is not installed", program.display()));
                return None;
            }
            process => process.expect("spawn redis-server"),
        };
        wait::until("redis-server to listen", START_TIMEOUT, || {
            assert!(process.is_running(), "{reference:?} exited during startup");
            TcpStream::connect(address).ok()
        });
        Some(Self { _process: process, address })
    }

    /// Returns the server's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
