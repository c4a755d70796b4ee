//! Authentication middleware, which checks every call before its body is read.

use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Request, Response};
use kontiki_types::NodeId;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{BinaryMetadataKey, MetadataMap};
use tower_layer::Layer;
use tower_service::Service;

use crate::call_memory::CallMemory;
use crate::caller_certificate::CallerCertificate;
use crate::failure::{Failure, FailureCode};
use crate::live_security::LiveSecurity;
use crate::node_addresses::NodeAddresses;
use crate::security::{Secret, Security, Tls};
use crate::tls_stream::Caller;

/// The metadata key that carries the cluster secret or the password.
pub(crate) const TOKEN: &str = "kontiki-token-bin";

/// The maximum number of tokens checked per call: the current secret and the previous one.
pub(crate) const TOKENS_MAX: usize = 2;

/// The role that a call requires, determined by its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    Node,
    /// A node that may still be unknown, because it is joining or has a new address.
    Newcomer,
    Operator,
    Client,
}

fn required_role(path: &str) -> Option<Role> {
    match path {
        "/kontiki.v1.Admin/Hello" | "/kontiki.v1.Metadata/Describe" => Some(Role::Newcomer),
        path if path.starts_with("/kontiki.v1.Peer/") => Some(Role::Node),
        path if path.starts_with("/kontiki.v1.Metadata/") => Some(Role::Node),
        path if path.starts_with("/kontiki.v1.Admin/") => Some(Role::Operator),
        path if path.starts_with("/kontiki.v1.Monitor/") => Some(Role::Operator),
        path if path.starts_with("/kontiki.v1.Kv/") => Some(Role::Client),
        path => required_mapreduce_role(path.strip_prefix("/kontiki.mapreduce.v1.")?),
    }
}

/// Returns the role for a MapReduce call. Workers authenticate like nodes, both to the coordinator
/// and to each other.
fn required_mapreduce_role(call: &str) -> Option<Role> {
    match call {
        "Coordinator/Submit" | "Coordinator/Wait" | "Coordinator/Cancel" | "Coordinator/Status" => {
            Some(Role::Client)
        }
        _ => Some(Role::Node),
    }
}

/// The kind of holder of a CA-signed certificate, in ascending order of trust.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum CertificateHolder {
    /// An application: no server can use the certificate.
    Application,
    /// A server, but no known node.
    Server,
    Node,
}

impl CertificateHolder {
    fn of(certificate: &CallerCertificate, tls: &Tls, nodes: Option<&NodeAddresses>) -> Self {
        if !certificate.is_for_server(tls) {
            return Self::Application;
        }
        let is_node = match (&tls.server_name, nodes) {
            // All nodes have this name, whatever their address.
            (Some(name), _) => certificate.is_for_address(tls, name),
            (None, Some(nodes)) => nodes.covers(tls, certificate),
            (None, None) => true,
        };
        if is_node { Self::Node } else { Self::Server }
    }
}

/// Returns whether the credentials suffice for `role`. There are two `tokens` while the caller's
/// secret is being rotated. `holder` examines the caller's certificate, if it has one.
fn is_authorized(
    security: &Security,
    role: Role,
    tokens: &[Vec<u8>],
    holder: impl Fn(&Tls) -> Option<CertificateHolder>,
) -> bool {
    let matches = |secret: &Option<Secret>| {
        secret.as_ref().is_some_and(|secret| {
            // Don't short-circuit, so that timing does not reveal which token matched.
            tokens.iter().fold(false, |matched, token| matched | secret.matches(token))
        })
    };
    let Security { secret, password, .. } = security;
    let has_token = || matches(secret) || matches(password);
    let is_client = || password.is_none() || has_token();
    let certifies = |least| security.mutual_tls().is_none_or(|tls| holder(tls) >= Some(least));
    match role {
        Role::Client => is_client(),
        Role::Operator if secret.is_some() || password.is_some() => has_token(),
        Role::Operator => certifies(CertificateHolder::Application),
        Role::Node | Role::Newcomer if secret.is_some() => {
            matches(secret) && certifies(CertificateHolder::Application)
        }
        // Nodes send no password on the peer transport, so the certificate must suffice.
        Role::Node => certifies(CertificateHolder::Node),
        // The password replaces a known name, since it also authorizes membership changes.
        Role::Newcomer => {
            certifies(if is_client() { CertificateHolder::Server } else { CertificateHolder::Node })
        }
    }
}

/// Checks that these credentials are those of a node.
pub(crate) fn check_node(
    security: &Security,
    nodes: &NodeAddresses,
    tokens: &[Vec<u8>],
    caller: &Caller,
) -> Result<(), String> {
    let holder = |tls: &Tls| Some(CertificateHolder::of(caller.certificate()?, tls, Some(nodes)));
    match is_authorized(security, Role::Node, tokens, holder) {
        true => Ok(()),
        false => Err(denial(security, Role::Node, tokens, caller.certificate())),
    }
}

/// Makes the caller of `Hello` a known node, if its certificate is valid for the address that it
/// announces. Does nothing if the caller already passes as a node.
pub(crate) fn introduce(
    security: &Security,
    nodes: &NodeAddresses,
    caller: Option<&Caller>,
    node: NodeId,
    address: &str,
) -> Result<(), Status> {
    let (None, Some(tls)) = (&security.secret, security.mutual_tls()) else { return Ok(()) };
    match caller.and_then(Caller::certificate) {
        Some(certificate)
            if CertificateHolder::of(certificate, tls, Some(nodes)) == CertificateHolder::Node =>
        {
            Ok(())
        }
        Some(certificate) if certificate.is_for_address(tls, address) => {
            nodes.announce(node, address);
            Ok(())
        }
        _ => {
            let name = tls.server_name.as_deref().unwrap_or(address);
            Err(rejection(format!("the certificate of node {node} is not valid for {name}")))
        }
    }
}

fn check<B>(
    security: &Security,
    nodes: Option<&NodeAddresses>,
    request: &Request<B>,
) -> Result<(), Status> {
    let role = required_role(request.uri().path());
    let tokens = extract_tokens(request.headers());
    let caller = request.extensions().get::<Caller>();
    let certificate = caller.and_then(Caller::certificate);
    let holder = |tls: &Tls| Some(CertificateHolder::of(certificate?, tls, nodes));
    // Anyone may call an unknown path, so that alone must not protect a connection from eviction.
    if is_authorized(security, role.unwrap_or(Role::Client), &tokens, holder) {
        if let Some(caller) = caller {
            caller.record_authentication();
        }
        return Ok(());
    }
    let Some(role) = role else { return Ok(()) };
    Err(rejection(denial(security, role, &tokens, certificate)))
}

/// Returns the error message for credentials that do not suffice for `role`.
fn denial(
    security: &Security,
    role: Role,
    tokens: &[Vec<u8>],
    certificate: Option<&CallerCertificate>,
) -> String {
    let has_secret = security.secret.is_some();
    let required = match role {
        Role::Node | Role::Newcomer if has_secret && security.mutual_tls().is_some() => {
            "the cluster secret and a node's certificate"
        }
        Role::Node | Role::Newcomer if has_secret => "the cluster secret",
        Role::Node => "a certificate that is valid for a node's name",
        Role::Newcomer => "a node's certificate, and the client password if one is set",
        Role::Operator if has_secret || security.password.is_some() => {
            "the cluster secret or the client password"
        }
        Role::Operator => "a certificate",
        Role::Client => "the client password",
    };
    let is_anonymous = tokens.is_empty() && certificate.is_none();
    let problem = if is_anonymous { "no credentials" } else { "wrong credentials" };
    format!("{problem}: this call needs {required}")
}

fn rejection(message: String) -> Status {
    Failure::not_applied(FailureCode::Unauthenticated, message).into()
}

fn extract_tokens(headers: &http::HeaderMap) -> Vec<Vec<u8>> {
    // `MetadataMap` does the base64 decoding.
    let mut tokens = http::HeaderMap::new();
    for value in headers.get_all(TOKEN).iter().take(TOKENS_MAX) {
        tokens.append(TOKEN, value.clone());
    }
    let metadata = MetadataMap::from_headers(tokens);
    let all = metadata.get_all_bin(BinaryMetadataKey::from_static(TOKEN));
    all.iter().filter_map(|value| Some(value.to_bytes().ok()?.to_vec())).collect()
}

/// A layer that wraps a service in a [`AuthService`].
#[derive(Clone, Debug)]
pub(crate) struct AuthLayer {
    pub(crate) security: LiveSecurity,
    /// The known nodes, or `None` if the server has no list of its peers, as in MapReduce.
    pub(crate) nodes: Option<NodeAddresses>,
    /// The total that admitted calls share, if the server is a store's.
    pub(crate) memory: Option<Arc<CallMemory>>,
}

impl<S> Layer<S> for AuthLayer {
    type Service = AuthService<S>;

    fn layer(&self, inner: S) -> AuthService<S> {
        AuthService { inner, layer: self.clone() }
    }
}

/// A service that rejects calls without the credentials that [`Security`] requires.
#[derive(Clone, Debug)]
pub(crate) struct AuthService<S> {
    inner: S,
    layer: AuthLayer,
}

impl<S> Service<Request<Body>> for AuthService<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = AuthFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match check(&self.layer.security.now(), self.layer.nodes.as_ref(), &request) {
            Ok(()) => AuthFuture::Admitted(Box::pin(self.inner.call(match &self.layer.memory {
                Some(memory) => memory.meter(request),
                None => request,
            }))),
            Err(status) => AuthFuture::Rejected(Some(status.into_http())),
        }
    }
}

/// The inner service's response future, or the rejection.
pub(crate) enum AuthFuture<F> {
    Admitted(std::pin::Pin<Box<F>>),
    Rejected(Option<Response<Body>>),
}

impl<F, E> Future for AuthFuture<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = Result<Response<Body>, E>;

    fn poll(self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Admitted(future) => future.as_mut().poll(context),
            Self::Rejected(response) => {
                Poll::Ready(Ok(response.take().expect("polled after it was ready")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(security: &Security, role: Role, token: Option<&str>, cert: bool) -> bool {
        let tokens = Vec::from_iter(token.map(Vec::from));
        is_authorized(security, role, &tokens, |_| cert.then_some(CertificateHolder::Node))
    }

    #[test]
    fn least_certificate_for_each_role_under_mutual_tls() {
        use CertificateHolder::{Application, Node, Server};
        let holders = [None, Some(Application), Some(Server), Some(Node)];
        // The index in `holders` of the least certificate that is admitted.
        let (none, any, server, node, never) = (0, 1, 2, 3, 4);
        let (secret, password) = (Some("secret"), Some("password"));
        // The settings, the caller's token, and the results for node, newcomer and operator.
        let table = [
            ((None, None), None, [node, server, any]),
            ((None, password), None, [node, node, never]),
            ((None, password), secret, [node, node, never]),
            ((None, password), password, [node, server, none]),
            ((secret, None), None, [never, never, never]),
            ((secret, None), secret, [any, any, none]),
            ((secret, password), None, [never, never, never]),
            ((secret, password), password, [never, never, none]),
            ((secret, password), secret, [any, any, none]),
        ];
        for ((secret, password), token, expected) in table {
            let security = Security {
                secret: secret.map(Secret::new),
                password: password.map(Secret::new),
                tls: Some(Tls { peer_certificates: true, ..Tls::default() }),
            };
            let tokens = Vec::from_iter(token.map(Vec::from));
            let roles = [Role::Node, Role::Newcomer, Role::Operator];
            for (role, least) in roles.into_iter().zip(expected) {
                for (index, holder) in holders.into_iter().enumerate() {
                    assert_eq!(
                        is_authorized(&security, role, &tokens, |_| holder),
                        index >= least,
                        "{role:?} with {token:?} and {holder:?}, under {secret:?} and {password:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn default_settings_admit_everyone() {
        for role in [Role::Node, Role::Newcomer, Role::Operator, Role::Client] {
            assert!(admitted(&Security::default(), role, None, false));
        }
    }

    #[test]
    fn password_does_not_authorize_peer_calls() {
        let security = Security {
            secret: Some(Secret::new("inner")),
            password: Some(Secret::new("outer")),
            tls: None,
        };
        for (role, accepts_password) in
            [(Role::Node, false), (Role::Operator, true), (Role::Client, true)]
        {
            assert_eq!(
                admitted(&security, role, Some("outer"), false),
                accepts_password,
                "{role:?}"
            );
            assert!(admitted(&security, role, Some("inner"), false), "{role:?}");
            assert!(!admitted(&security, role, Some(""), false), "{role:?}");
            assert!(!admitted(&security, role, None, false), "{role:?}");
            assert!(!admitted(&security, role, None, true), "{role:?}");
        }
    }

    #[test]
    fn peer_needs_both_secret_and_certificate() {
        let tls = Tls { peer_certificates: true, ..Tls::default() };
        let security =
            Security { secret: Some(Secret::new("inner")), password: None, tls: Some(tls) };
        assert!(!admitted(&security, Role::Node, Some("inner"), false));
        assert!(!admitted(&security, Role::Node, None, true));
        assert!(admitted(&security, Role::Node, Some("inner"), true));
    }

    #[test]
    fn empty_token_does_not_match_unset_secret() {
        let security = Security { password: Some(Secret::new("outer")), ..Security::default() };
        assert!(!admitted(&security, Role::Client, Some(""), false));
        assert!(!admitted(&security, Role::Operator, Some(""), false));
        assert!(admitted(&security, Role::Node, None, false));
    }

    #[test]
    fn maps_paths_to_roles() {
        assert_eq!(required_role("/kontiki.v1.Admin/Hello"), Some(Role::Newcomer));
        assert_eq!(required_role("/kontiki.v1.Metadata/Describe"), Some(Role::Newcomer));
        assert_eq!(required_role("/kontiki.v1.Metadata/Exchange"), Some(Role::Node));
        assert_eq!(required_role("/kontiki.v1.Peer/Exchange"), Some(Role::Node));
        assert_eq!(required_role("/kontiki.v1.Admin/Transfer"), Some(Role::Operator));
        assert_eq!(required_role("/kontiki.v1.Monitor/Health"), Some(Role::Operator));
        assert_eq!(required_role("/kontiki.v1.Kv/Get"), Some(Role::Client));
        let mapreduce = |call| required_role(&format!("/kontiki.mapreduce.v1.{call}"));
        assert_eq!(mapreduce("Coordinator/Submit"), Some(Role::Client));
        assert_eq!(mapreduce("Coordinator/Register"), Some(Role::Node));
        assert_eq!(mapreduce("Shuffle/Read"), Some(Role::Node));
        assert_eq!(required_role("/somebody.Else/Get"), None);
    }
}
