use std::sync::Arc;

use bytes::Bytes;
use kontiki_net::proto::admin_client::AdminClient;
use kontiki_net::proto::kv_client::KvClient;
use kontiki_net::proto::{ClusterStatusRequest, GetRequest, HelloRequest};
use kontiki_net::{Authenticated, ConnectError, PeerEvent, Secret, Security, Tls, connect};
use kontiki_types::{Incarnation, NodeId};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::Code;

use crate::cluster::{Node, Setup, TIMEOUT};
use crate::framing::handshake;

/// A test CA that signs certificates for loopback.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(vec![]).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("random numbers");
        Self(CertifiedIssuer::self_signed(params, key).expect("valid"))
    }

    fn pem(&self) -> Vec<u8> {
        self.0.pem().into_bytes()
    }

    fn sign(&self) -> (Vec<u8>, Vec<u8>) {
        self.sign_for(&["localhost", "127.0.0.1"], &[])
    }

    fn sign_for(&self, names: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> (Vec<u8>, Vec<u8>) {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().expect("random numbers");
        let certificate = params.signed_by(&key, &self.0).expect("valid");
        (certificate.pem().into_bytes(), key.serialize_pem().into_bytes())
    }

    /// Returns certificates that no node could use.
    fn sign_applications(&self) -> [(Vec<u8>, Vec<u8>); 3] {
        let client = [ExtendedKeyUsagePurpose::ClientAuth];
        [
            self.sign_for(&[], &client),
            self.sign_for(&["127.0.0.1"], &client),
            self.sign_for(&[], &[]),
        ]
    }

    fn node(&self, peer_certificates: bool) -> Setup {
        let tls = Tls {
            identity: Some(self.sign()),
            authority: Some(self.pem()),
            server_name: None,
            peer_certificates,
        };
        Setup { security: Security { tls: Some(tls), ..Security::default() }, ..Setup::default() }
    }
}

async fn dial(node: &Node, tls: &Tls) -> Result<Authenticated, ConnectError> {
    connect(&node.address, None, Some(tls), TIMEOUT).await
}

#[tokio::test]
async fn clients_and_peers_use_tls() {
    let authority = Authority::new();
    let mut first = Node::with(1, authority.node(true));
    let mut second = Node::with(2, authority.node(true));
    second.transport.set_peer(NodeId(1), Incarnation(1), &first.address);
    first.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    first.connected_to(2).await;
    first.transport.send(NodeId(2), Bytes::from_static(b"hi")).expect("queue has space");
    assert_eq!(second.frame().await, (NodeId(1), Bytes::from_static(b"hi")));

    // Data calls need no client certificate.
    let tls = Tls { authority: Some(authority.pem()), ..Tls::default() };
    let channel = dial(&first, &tls).await.expect("trusted");
    let get = KvClient::new(channel.clone()).get(GetRequest { key: "k".into() }).await;
    assert_eq!(get.expect("served").into_inner().value, "v");
    // Peer calls do.
    let refused = AdminClient::new(channel).hello(HelloRequest::default()).await;
    assert_eq!(refused.expect_err("no certificate").code(), Code::Unauthenticated);
    let tls = Tls { identity: Some(authority.sign()), ..tls };
    let channel = dial(&first, &tls).await.expect("trusted");
    AdminClient::new(channel).hello(HelloRequest::default()).await.expect("a certificate");
}

/// Two nodes that start together call each other before either serves.
#[tokio::test]
async fn call_fails_if_the_server_never_answers_the_handshake() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("an address").to_string();
    let tls = Tls { authority: Some(Authority::new().pem()), ..Tls::default() };
    let channel = kontiki_net::connect_lazy(&address, None, Some(&tls), TIMEOUT).expect("valid");
    let mut admin = AdminClient::new(channel);
    let call = admin.hello(HelloRequest::default());
    let result = tokio::time::timeout(std::time::Duration::from_secs(60), call).await;
    result.expect("no hang").expect_err("no answer");
}

#[tokio::test]
async fn certificate_does_not_replace_the_password() {
    let (authority, password) = (Authority::new(), Secret::new("password"));
    for secret in [None, Some(Secret::new("secret"))] {
        let mut setup = authority.node(true);
        (setup.security.password, setup.security.secret) = (Some(password.clone()), secret);
        let node = Node::with(1, setup);
        for identity in authority.sign_applications().into_iter().chain([authority.sign()]) {
            let (identity, authority) = (Some(identity), Some(authority.pem()));
            let tls = Tls { identity, authority, ..Tls::default() };
            for (token, expected) in [(None, Err(Code::Unauthenticated)), (Some(&password), Ok(()))]
            {
                let channel = connect(&node.address, token, Some(&tls), TIMEOUT).await;
                let mut admin = AdminClient::new(channel.expect("trusted"));
                let status = admin.cluster_status(ClusterStatusRequest::default()).await;
                assert_eq!(status.map(drop).map_err(|status| status.code()), expected);
            }
        }
    }
}

#[tokio::test]
async fn application_cannot_introduce_itself_as_a_node() {
    let authority = Authority::new();
    let node = Node::with(1, authority.node(true));
    for identity in authority.sign_applications() {
        let tls =
            Tls { identity: Some(identity), authority: Some(authority.pem()), ..Tls::default() };
        let channel = dial(&node, &tls).await.expect("trusted");
        let refused = AdminClient::new(channel).hello(HelloRequest::default()).await;
        assert_eq!(refused.expect_err("not a node").code(), Code::Unauthenticated);
    }
}

#[tokio::test]
async fn rejects_peer_with_untrusted_certificate() {
    let authority = Authority::new();
    let second = Node::with(2, authority.node(true));
    let mut setup = authority.node(false);
    if let Some(tls) = &mut setup.security.tls {
        // A valid server certificate, but signed by another CA.
        tls.identity = Some(Authority::new().sign());
    }
    let mut untrusted = Node::with(1, setup);
    untrusted.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    let event = untrusted
        .event(|event| match event {
            PeerEvent::RefusedBy(..) | PeerEvent::Disconnected(..) => Some(true),
            PeerEvent::Connected(..) => Some(false),
            _ => None,
        })
        .await;
    assert!(event, "the peer must be rejected");
}

#[tokio::test]
async fn client_rejects_untrusted_server() {
    let node = Node::with(1, Authority::new().node(false));
    let tls = Tls { authority: Some(Authority::new().pem()), ..Tls::default() };
    let Err(error) = dial(&node, &tls).await else { panic!("accepted an untrusted certificate") };
    assert!(error.to_string().contains("certificate"), "{error}");
    // Plaintext is rejected too.
    let channel = connect(&node.address, None, None, TIMEOUT).await;
    if let Ok(channel) = channel {
        let get = KvClient::new(channel).get(GetRequest { key: "k".into() }).await;
        get.expect_err("no plain text");
    }
}

/// Speaks the framed protocol directly, since a transport would hide a rejection by using gRPC.
#[tokio::test]
async fn framed_connection_needs_the_certificate_of_a_known_node() {
    let authority = Authority::new();
    let node = Node::with(1, authority.node(true));
    let der = |pem: &[u8]| CertificateDer::from_pem_slice(pem).expect("valid");
    let peer = Node::with(2, authority.node(true));
    node.transport.set_peer(NodeId(2), Incarnation(2), &peer.address);
    let other_server = authority.sign_for(&["web.example.org"], &[]);
    let refused = authority.sign_applications().into_iter().chain([other_server]);
    let refused = refused.map(|identity| (Some(identity), false));
    for (identity, is_node) in refused.chain([(None, false), (Some(authority.sign()), true)]) {
        let mut roots = RootCertStore::empty();
        roots.add(der(&authority.pem())).expect("valid");
        #[expect(deprecated, reason = "see `rustls` in the workspace's Cargo.toml")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().expect("supported");
        let builder = builder.with_root_certificates(roots);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = PrivateKeyDer::from_pem_slice(&key).expect("valid");
                builder.with_client_auth_cert(vec![der(&certificate)], key).expect("valid")
            }
        };
        let stream = TcpStream::connect(&node.address).await.expect("reachable");
        let name = "localhost".try_into().expect("a valid name");
        let connect = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let mut stream = connect.await.expect("trusted");
        stream.write_all(&handshake("")).await.expect("open");
        stream.flush().await.expect("open");
        match timeout(TIMEOUT, stream.read_u8()).await.expect("in time") {
            Ok(response) => assert_eq!(response, if is_node { b'+' } else { b'-' }),
            // TLS itself has rejected the certificate.
            Err(error) => assert!(!is_node, "{error}"),
        }
    }
}
