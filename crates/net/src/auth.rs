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
use crate::demand::{CertificateHolder, Role};
use crate::failure::{Failure, FailureCode};
use crate::live_security::LiveSecurity;
use crate::node_addresses::NodeAddresses;
use crate::security::{Security, Tls};
use crate::tls_stream::Caller;

/// The metadata key that carries the cluster secret or the password.
pub(crate) const TOKEN: &str = "kontiki-token-bin";

/// The maximum number of tokens checked per call: the current secret and the previous one.
pub(crate) const TOKENS_MAX: usize = 2;

/// Returns the role that a call requires.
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

/// Checks a caller's credentials against the demand for `role`.
pub(crate) fn authorize(
    security: &LiveSecurity,
    role: Role,
    nodes: Option<&NodeAddresses>,
    tokens: &[Vec<u8>],
    caller: Option<&Caller>,
) -> Result<(), String> {
    let (demand, certificate) = (security.demand(role), caller.and_then(Caller::certificate));
    let holder = || Some(CertificateHolder::of(certificate?, demand.security.tls.as_ref()?, nodes));
    if demand.is_met(tokens, holder) {
        return Ok(());
    }
    let is_anonymous = tokens.is_empty() && certificate.is_none();
    let problem = if is_anonymous { "no credentials" } else { "wrong credentials" };
    Err(format!("{problem}: this call needs {}", demand.describe()))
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
    security: &LiveSecurity,
    nodes: Option<&NodeAddresses>,
    request: &Request<B>,
) -> Result<(), Status> {
    let role = required_role(request.uri().path());
    let tokens = extract_tokens(request.headers());
    let caller = request.extensions().get::<Caller>();
    // Anyone may call an unknown path, so that alone must not protect a connection from eviction.
    match authorize(security, role.unwrap_or(Role::Client), nodes, &tokens, caller) {
        Ok(()) => caller.into_iter().for_each(Caller::record_authentication),
        Err(reason) if role.is_some() => return Err(rejection(reason)),
        Err(_) => {}
    }
    Ok(())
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

/// A service that rejects calls without the credentials that their role demands.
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
        match check(&self.layer.security, self.layer.nodes.as_ref(), &request) {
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
