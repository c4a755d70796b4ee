//! A reference `redis-server` for differential tests.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::process::Process;
use crate::skip::skipped;
use crate::{ports, wait};

/// Another process may take the chosen port before the server binds it.
const ATTEMPTS_MAX: usize = 5;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A `redis-server` process without persistence on a free loopback port, killed on drop.
pub struct RedisServer {
    _process: Process,
    address: SocketAddr,
}

impl RedisServer {
    /// Starts a server with extra command-line arguments, and waits until it listens.
    ///
    /// If Redis is not installed, reports the test as [skipped] and returns `None`.
    ///
    /// # Panics
    /// Panics if the server is installed but does not start.
    pub fn start(arguments: &[&str]) -> Option<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let address = ports::free_address().expect("a free port");
            let mut command = Command::new("redis-server");
            command.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1"]);
            command.args(["--save", "", "--appendonly", "no"]).args(arguments);
            let mut process =
                match Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        skipped("redis-server is not installed");
                        return None;
                    }
                    process => process.expect("spawn redis-server"),
                };
            let is_listening = wait::until("redis-server to listen", START_TIMEOUT, || {
                if !process.is_running() {
                    return Some(false);
                }
                TcpStream::connect(address).is_ok().then_some(true)
            });
            if is_listening {
                return Some(Self { _process: process, address });
            }
        }
        panic!("redis-server exited during startup {ATTEMPTS_MAX} times");
    }

    /// Returns the server's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
