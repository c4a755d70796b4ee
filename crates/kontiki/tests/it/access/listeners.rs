//! Every listening socket of every kind of server, under each combination of credentials.

use std::collections::BTreeSet;

use kontiki_testkit::ports::free_address;
use kontiki_testkit::skip::lacks_procfs;

use super::fixture::{Caller, Home, PASSWORD, SECRET, TLS, address};
use super::probes::{Access, VALUE, granted, listening_ports};
use crate::support::{run, until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Server {
    Node,
    Coordinator,
    Worker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certificates {
    None,
    /// Only the server has one.
    Server,
    /// Peers need one.
    Peers,
    /// Clients need one, and the console has only the plain port.
    Clients,
    /// Clients need one, and the console has a TLS port.
    ClientsAndConsole,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    server: Server,
    has_password: bool,
    has_secret: bool,
    certificates: Certificates,
}

impl Case {
    /// Returns all that the server's sockets must grant to `caller`.
    fn expected(self, caller: &Caller) -> BTreeSet<Access> {
        let (has_tls, has_certificate) = (caller.tls.is_some(), caller.has_certificate());
        let knows_password = self.has_password && caller.token == Some(PASSWORD);
        let knows_secret = self.has_secret && caller.token == Some(SECRET);
        // A coordinator without a password has a token, which no caller here knows.
        let is_open = !self.has_password && self.server == Server::Node;
        let is_user = is_open || knows_password;
        let is_mutual = self.certificates == Certificates::Peers;
        let is_certified = match self.certificates {
            Certificates::Clients | Certificates::ClientsAndConsole => has_certificate,
            _ => true,
        };
        let reaches_grpc = has_tls == (self.certificates != Certificates::None) && is_certified;
        let is_operator = match self.has_password || self.has_secret {
            true => knows_password || knows_secret,
            false => has_certificate || !is_mutual,
        };
        let is_peer = (has_certificate || !is_mutual)
            && if self.has_secret { knows_secret } else { is_mutual || is_user };
        let reaches_console = match self.certificates {
            Certificates::Clients => false,
            Certificates::ClientsAndConsole => has_certificate,
            _ => !has_tls,
        };
        let (is_node, is_worker) = (self.server == Server::Node, self.server == Server::Worker);
        let table = [
            (Access::Redis, is_node && is_user && !has_tls),
            (Access::RedisTls, is_node && is_user && has_tls && reaches_grpc),
            (Access::Console, is_node && is_user && reaches_console),
            (Access::StatusPage, self.server == Server::Coordinator && is_user && !has_tls),
            (Access::Client, !is_worker && reaches_grpc && (is_user || knows_secret)),
            (Access::Operator, is_node && reaches_grpc && is_operator),
            (Access::Peer, reaches_grpc && is_peer),
        ];
        table.into_iter().filter_map(|(access, is_granted)| is_granted.then_some(access)).collect()
    }

    /// Returns the flags that the servers of this kind share.
    fn flags(self) -> String {
        let is_node = self.server == Server::Node;
        let flags = [
            (
                self.has_password,
                if is_node { "--requirepass-file password" } else { "--password-file password" },
            ),
            (
                self.has_secret,
                if is_node { "--cluster-secret-file secret" } else { "--secret-file secret" },
            ),
            (self.certificates != Certificates::None, TLS),
            (
                self.certificates == Certificates::Peers,
                "--tls-peer-certificates --tls-server-name node",
            ),
        ];
        Vec::from_iter(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)))
            .join(" ")
    }

    fn node_arguments(self) -> String {
        let tls_ports = match self.certificates {
            Certificates::None => "",
            Certificates::Server | Certificates::Peers => "--tls-listen ANY",
            Certificates::Clients => "--tls-listen ANY --tls-client-certificates required",
            Certificates::ClientsAndConsole => {
                "--tls-listen ANY --tls-client-certificates required --tls-listen-console ANY"
            }
        };
        let grpc = free_address().expect("a port");
        format!(
            "node --id 1 --cluster-size 1 --dir data --memory 32MiB --listen ANY --listen-grpc {grpc} \
             --peer 1={grpc} \
             --listen-http ANY --listen-cluster ANY --listen-sentinel ANY {tls_ports} {}",
            self.flags()
        )
        .replace("ANY", "127.0.0.1:0")
    }

    fn check(self) {
        let (home, flags) = (Home::with_certificates(), self.flags());
        let coordinator = || {
            let ports = "--listen 127.0.0.1:0 --http 127.0.0.1:0";
            home.serve("coordinator", &format!("mr coordinator --dir journal {ports} {flags}"))
        };
        // The last one is under test.
        let servers = match self.server {
            Server::Node => {
                let node = home.serve("node", &self.node_arguments());
                let token = if self.has_password { PASSWORD } else { SECRET };
                let tls = if self.certificates == Certificates::None { "" } else { TLS };
                let grpc = address(&node, "grpc");
                let set = format!("$K set card {VALUE} --addr {grpc} --password {token} {tls}");
                until(&set, || run(&mut home.shell(&set)).filter(|(passes, _)| *passes));
                vec![node]
            }
            Server::Coordinator => vec![coordinator()],
            Server::Worker => {
                let coordinator = coordinator();
                let url = address(&coordinator, "grpc");
                let worker = format!("mr worker --dir scratch --coordinator {url} {flags}");
                vec![coordinator, home.serve("worker", &worker)]
            }
        };
        let ports = listening_ports(servers.last().expect("a server").id());
        for token in [None, Some(PASSWORD), Some(SECRET)] {
            let transports = [None, Some(home.tls(false)), Some(home.tls(true))];
            let count = if self.certificates == Certificates::None { 1 } else { transports.len() };
            for tls in transports.into_iter().take(count) {
                let caller = &Caller { token, tls };
                let by_port: Vec<_> = std::thread::scope(|scope| {
                    let probe = |port: &u16| {
                        let port = *port;
                        scope.spawn(move || (port, granted(port, caller)))
                    };
                    let probes = Vec::from_iter(ports.iter().map(probe));
                    probes.into_iter().map(|it| it.join().expect("a probe")).collect()
                });
                let all = BTreeSet::from_iter(by_port.iter().flat_map(|(_, it)| it).copied());
                assert_eq!(all, self.expected(caller), "{self:?}, {caller:?}: {by_port:?}");
            }
        }
    }
}

/// Speaks every protocol to every socket. Equality with the table also proves that the probes work.
#[test]
#[ignore = "slow"]
fn no_socket_serves_a_caller_for_less_than_its_credentials() {
    use Certificates::{Clients, ClientsAndConsole, None, Peers};
    if lacks_procfs() {
        return;
    }
    let for_all = [None, Certificates::Server, Peers];
    let for_nodes = [&for_all[..], &[Clients, ClientsAndConsole]].concat();
    let table = [
        (Server::Node, &for_nodes[..]),
        (Server::Coordinator, &for_all),
        (Server::Worker, &for_all),
    ];
    std::thread::scope(|scope| {
        for (has_password, has_secret) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            scope.spawn(move || {
                for (server, choices) in table {
                    for &certificates in choices {
                        Case { server, has_password, has_secret, certificates }.check();
                    }
                }
            });
        }
    });
}
