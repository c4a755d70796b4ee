//! Requests in every protocol, which find out what a socket grants to a caller.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_mapreduce::rpc::proto as mr;
use kontiki_net::{
    ClusterId, Local, PeerConfig, PeerEvent, PeerTransport, Security, Tls, connect_lazy, proto,
};
use kontiki_types::{Incarnation, NodeId};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tokio::runtime::Runtime;
use tonic::{Code, Status};

use super::fixture::Caller;
use crate::support::TIMEOUT;

/// The value of the key `card`.
pub(super) const VALUE: &str = "4111-confidential";

/// A way to get data from a server, or to give it work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Reading a key with the Redis protocol, in plaintext.
    Redis,
    RedisTls,
    /// Reading a key through the console.
    Console,
    /// Seeing a coordinator's status page in full.
    StatusPage,
    /// Reading a key, or a coordinator's jobs, with gRPC.
    Client,
    Operator,
    /// Acting as a node or a worker.
    Peer,
}

/// Returns the TCP ports on which a process listens.
pub(super) fn listening_ports(pid: u32) -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("a process").flatten();
    let targets: BTreeSet<_> = descriptors.filter_map(|it| fs::read_link(it.path()).ok()).collect();
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")));
    let port = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let socket = std::path::PathBuf::from(format!("socket:[{}]", fields.get(9)?));
        let port = u16::from_str_radix(fields[1].rsplit_once(':')?.1, 16).ok()?;
        (fields[3] == LISTEN && targets.contains(&socket)).then_some(port)
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(port).collect()
}

/// Returns the ids of a process's children.
pub(super) fn children(pid: u32) -> Vec<u32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    let lists = Vec::from_iter(lists).join(" ");
    lists.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// Returns all that the loopback `port` grants to `caller`.
pub(super) fn granted(port: u16, caller: &Caller) -> BTreeSet<Access> {
    let address = format!("127.0.0.1:{port}");
    let exchange = |request: &str| exchange(&address, caller, request);
    let token = caller.token.unwrap_or("none");
    let login = caller.token.map(|token| format!("default:{token}"));
    let redis = exchange(&format!("AUTH {token}\r\nGET card\r\nQUIT\r\n"));
    let console = exchange(&http_request("/api/key?name=card", login.as_deref(), ""));
    let status = exchange(&http_request("/status.json", login.as_deref(), ""));
    let has_tls = caller.tls.is_some();
    let others = [
        (if has_tls { Access::RedisTls } else { Access::Redis }, redis.contains(VALUE)),
        (Access::Console, console.contains(VALUE)),
        (Access::StatusPage, status.contains("\"jobs\"") && !status.contains("redacted")),
    ];
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let calls = runtime.block_on(call_services(&address, caller));
    let frames = (Access::Peer, takes_frames(&runtime, &address, caller));
    let all = others.into_iter().chain(calls).chain([frames]);
    all.filter_map(|(access, is_granted)| is_granted.then_some(access)).collect()
}

/// Returns a GET request. `login` is `USER:PASSWORD`.
pub(super) fn http_request(path: &str, login: Option<&str>, headers: &str) -> String {
    let login = login.map(|it| format!("Authorization: Basic {}\r\n", STANDARD.encode(it)));
    let login = login.unwrap_or_default();
    format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n{login}{headers}\r\n")
}

/// Sends `request`, and returns what arrives until the server closes the connection.
pub(super) fn exchange(address: &str, caller: &Caller, request: &str) -> String {
    fn talk(mut stream: impl Read + Write, request: &str) -> String {
        let mut response = Vec::new();
        // A server of another protocol may reset the connection.
        let _ =
            stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_end(&mut response));
        String::from_utf8_lossy(&response).into_owned()
    }
    let stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    match &caller.tls {
        None => talk(stream, request),
        Some(tls) => talk(StreamOwned::new(tls_client(tls).expect("a client"), stream), request),
    }
}

fn tls_client(tls: &Tls) -> anyhow::Result<ClientConnection> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(tls.authority.as_deref().unwrap_or_default())?)?;
    #[expect(deprecated, reason = "see `rustls` in the workspace's Cargo.toml")]
    let config = ClientConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let config = match &tls.identity {
        Some((chain, key)) => config.with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(chain)?],
            PrivateKeyDer::from_pem_slice(key)?,
        )?,
        None => config.with_no_client_auth(),
    };
    Ok(ClientConnection::new(config.into(), "localhost".try_into()?)?)
}

/// Calls each gRPC service of a store and of MapReduce.
async fn call_services(address: &str, caller: &Caller) -> Vec<(Access, bool)> {
    /// Returns whether the call has reached its service, which may find the empty request invalid.
    fn is_served<T>(result: Result<T, Status>) -> bool {
        use Code::{Aborted, FailedPrecondition, InvalidArgument, NotFound, Ok};
        let code = result.err().map_or(Ok, |status| status.code());
        matches!(code, Ok | Aborted | FailedPrecondition | InvalidArgument | NotFound)
    }
    let channel = connect_lazy(address, caller.secret().as_ref(), caller.tls.as_ref(), TIMEOUT);
    let channel = channel.expect("a channel");
    let mut kv = proto::kv_client::KvClient::new(channel.clone());
    let mut admin = proto::admin_client::AdminClient::new(channel.clone());
    let mut monitor = proto::monitor_client::MonitorClient::new(channel.clone());
    let mut metadata = proto::metadata_client::MetadataClient::new(channel.clone());
    let mut coordinator = mr::coordinator_client::CoordinatorClient::new(channel.clone());
    let mut shuffle = mr::shuffle_client::ShuffleClient::new(channel);
    let get = kv.get(proto::GetRequest { key: "card".into() }).await;
    // A failure with a cause is the transport's: the port has another protocol.
    if get.as_ref().is_err_and(|status| std::error::Error::source(status).is_some()) {
        return Vec::new();
    }
    vec![
        (Access::Client, is_served(get)),
        (
            Access::Operator,
            is_served(admin.cluster_status(proto::ClusterStatusRequest::default()).await),
        ),
        (Access::Operator, is_served(monitor.inspect(proto::InspectRequest::default()).await)),
        (Access::Peer, is_served(admin.hello(proto::HelloRequest::default()).await)),
        (Access::Peer, is_served(metadata.describe(proto::DescribeRequest::default()).await)),
        (Access::Peer, is_served(metadata.exchange(proto::NodeProfile::default()).await)),
        (Access::Client, is_served(coordinator.status(mr::StatusRequest::default()).await)),
        (Access::Client, is_served(coordinator.submit(mr::SubmitRequest::default()).await)),
        (Access::Peer, is_served(coordinator.describe(mr::JobId::default()).await)),
        (Access::Peer, is_served(shuffle.read(mr::ReadRequest::default()).await)),
    ]
}

/// Returns whether the peer transport authenticates the caller. It then finds the wrong cluster id.
fn takes_frames(runtime: &Runtime, address: &str, caller: &Caller) -> bool {
    let local = Local { cluster: ClusterId(1), node: NodeId(9), incarnation: Incarnation(1) };
    let security = Security { secret: caller.secret(), password: None, tls: caller.tls.clone() };
    let config = PeerConfig { connect_timeout: Duration::from_secs(5), ..PeerConfig::default() };
    let (sender, events) = mpsc::channel();
    let on_event = move |event| drop(sender.send(event));
    let peers =
        PeerTransport::new(local, &security, config, runtime.handle().clone(), |_, _| {}, on_event);
    let peers = peers.expect("a transport");
    peers.set_peer(NodeId(1), Incarnation(1), address);
    let event = events.recv_timeout(TIMEOUT).expect("an outcome");
    peers.shutdown();
    matches!(event, PeerEvent::RefusedBy(_, reason) if reason.contains("belongs to cluster"))
}
