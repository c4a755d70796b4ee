//! Authentication middleware, which checks every call before its body is read.

use std::task::{Context, Poll};

use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{BinaryMetadataKey, MetadataMap};
use tower_layer::Layer;
use tower_service::Service;

use crate::failure::{Failure, FailureCode};
use crate::live_security::LiveSecurity;
use crate::security::{Secret, Security};
use crate::tls_stream;

/// The metadata key that carries the cluster secret or the password.
pub(crate) const TOKEN: &str = "kontiki-token-bin";

/// The maximum number of tokens checked per call: the current secret and the previous one.
pub(crate) const TOKENS_MAX: usize = 2;

/// The role that a call requires, determined by its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    Node,
    Operator,
    Client,
}

fn required_role(path: &str) -> Option<Role> {
    match path {
        "/kontiki.v1.Admin/Hello" => Some(Role::Node),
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

/// The credentials presented with a call.
struct Credentials {
    /// The tokens. There are two while the caller's secret is being rotated.
    tokens: Vec<Vec<u8>>,
    certificate: bool,
}

impl Credentials {
    fn matches(&self, secret: Option<&Secret>) -> bool {
        secret.is_some_and(|secret| {
            // Don't short-circuit, so that timing does not reveal which token matched.
            self.tokens.iter().fold(false, |matched, token| matched | secret.matches(token))
        })
    }
}

fn is_authorized(security: &Security, role: Role, credentials: &Credentials) -> bool {
    let (secret, password) = (security.secret.as_ref(), security.password.as_ref());
    let certificates = security.tls.as_ref().is_some_and(|tls| tls.peer_certificates);
    match role {
        Role::Node => {
            (secret.is_none() || credentials.matches(secret))
                && (!certificates || credentials.certificate)
        }
        Role::Operator => {
            let open = secret.is_none() && password.is_none() && !certificates;
            open || credentials.matches(secret)
                || credentials.matches(password)
                || (certificates && credentials.certificate)
        }
        Role::Client => {
            password.is_none() || credentials.matches(password) || credentials.matches(secret)
        }
    }
}

/// Returns whether these credentials are those of a node.
pub(crate) fn is_node(security: &Security, tokens: Vec<Vec<u8>>, certificate: bool) -> bool {
    is_authorized(security, Role::Node, &Credentials { tokens, certificate })
}

fn check<B>(security: &Security, request: &Request<B>) -> Result<(), Status> {
    let Some(role) = required_role(request.uri().path()) else { return Ok(()) };
    let tokens = extract_tokens(request.headers());
    let has_tokens = !tokens.is_empty();
    let certificate = request
        .extensions()
        .get::<tls_stream::Caller>()
        .is_some_and(tls_stream::Caller::has_certificate);
    if is_authorized(security, role, &Credentials { tokens, certificate }) {
        return Ok(());
    }
    let required = match role {
        Role::Node => "the cluster secret or a node's certificate",
        Role::Operator => "the cluster secret or the client password",
        Role::Client => "the client password",
    };
    let problem = if has_tokens { "wrong credentials" } else { "no credentials" };
    let message = format!("{problem}: this call needs {required}");
    Err(Failure::not_applied(FailureCode::Unauthenticated, message).into())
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
pub(crate) struct AuthLayer(pub(crate) LiveSecurity);

impl<S> Layer<S> for AuthLayer {
    type Service = AuthService<S>;

    fn layer(&self, inner: S) -> AuthService<S> {
        AuthService { inner, security: self.0.clone() }
    }
}

/// A service that rejects calls without the credentials that [`Security`] requires.
#[derive(Clone, Debug)]
pub(crate) struct AuthService<S> {
    inner: S,
    security: LiveSecurity,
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
        match check(&self.security.now(), &request) {
            Ok(()) => AuthFuture::Admitted(Box::pin(self.inner.call(request))),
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
    use crate::security::Tls;

    fn admitted(security: &Security, role: Role, token: Option<&str>, cert: bool) -> bool {
        let tokens = token.map(|token| token.as_bytes().to_vec()).into_iter().collect();
        is_authorized(security, role, &Credentials { tokens, certificate: cert })
    }

    #[test]
    fn default_settings_admit_everyone() {
        for role in [Role::Node, Role::Operator, Role::Client] {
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
        assert_eq!(required_role("/kontiki.v1.Admin/Hello"), Some(Role::Node));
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
