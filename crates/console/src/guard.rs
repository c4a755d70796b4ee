//! Protection against other web pages: DNS rebinding, cross-site requests, framing and injection.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;

use crate::api::ApiError;

const RESPONSE_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Restricts `routes` to requests from the console's own origin. Its host must be an IP address,
/// `localhost`, or one of `hosts`.
pub fn guard<S: Clone + Send + Sync + 'static>(routes: Router<S>, hosts: Vec<String>) -> Router<S> {
    let hosts: Arc<[String]> = hosts.into();
    routes.route_layer(from_fn(move |request: Request, next: Next| {
        let checked = check(request.headers(), request.uri().path(), &hosts);
        async move {
            let mut response = match checked {
                Ok(()) => next.run(request).await,
                Err(error) => error.into_response(),
            };
            for (name, value) in RESPONSE_HEADERS {
                response.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            response
        }
    }))
}

/// Returns the request's `Host`, if that is an IP address, `localhost` or one of `hosts`.
///
/// # Errors
/// Refuses any other, with the advice to add it to `setting`.
pub fn check_host(
    headers: &HeaderMap,
    hosts: &[String],
    setting: &str,
) -> Result<Authority, ApiError> {
    let authority =
        headers.get(header::HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
    let authority = authority.ok_or_else(|| ApiError::invalid("The Host header is missing."))?;
    // DNS rebinding needs a name that the attacker controls, so any address is safe.
    let host = authority.host().trim_matches(['[', ']']);
    let mut names = hosts.iter().map(String::as_str).chain(["localhost"]);
    if host.parse::<IpAddr>().is_err() && !names.any(|name| name.eq_ignore_ascii_case(host)) {
        return Err(ApiError::forbidden(format!(
            "The console is not served as {host}. Add that name to {setting}."
        )));
    }
    Ok(authority)
}

fn check(headers: &HeaderMap, path: &str, hosts: &[String]) -> Result<(), ApiError> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let authority = check_host(headers, hosts, "the setting console-hosts")?;
    // The scheme is not compared, since a reverse proxy may terminate TLS.
    let is_own = |origin: &str| {
        origin.split_once("://").is_some_and(|(_, it)| it.eq_ignore_ascii_case(authority.as_str()))
    };
    // Browsers send `Origin` for module scripts, and a proxy may rewrite `Host`. Assets hold no data.
    let is_foreign =
        !text(header::ORIGIN.as_str()).is_none_or(is_own) && !path.starts_with("/assets/");
    // Other sites may link to the console, but not load its data.
    let is_cross_site = matches!(text("sec-fetch-site"), Some("cross-site" | "same-site"));
    if is_foreign || is_cross_site && path != "/" {
        return Err(ApiError::forbidden("Requests from other web pages are refused."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(path: &str, headers: &[(&'static str, &'static str)]) -> bool {
        let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        check(&headers.iter().map(pair).collect(), path, &["db.example.org".to_owned()]).is_ok()
    }

    #[test]
    fn host_must_be_an_address_or_a_known_name() {
        for host in ["127.0.0.1:7201", "[::1]:7201", "localhost", "DB.example.org:443"] {
            assert!(is_allowed("/api/keys", &[("host", host)]), "{host}");
        }
        for host in ["example.org", "localhost.example.org", "127.0.0.1.example.org:7201", ""] {
            assert!(!is_allowed("/", &[("host", host)]), "{host}");
        }
        assert!(!is_allowed("/", &[]));
    }

    #[test]
    fn scripts_load_through_a_proxy_that_rewrites_the_host() {
        let headers = [("host", "127.0.0.1:7201"), ("origin", "https://proxy.example.org")];
        assert!(is_allowed("/assets/main.js", &headers));
        assert!(!is_allowed("/api/keys", &headers));
    }

    #[test]
    fn other_origins_may_only_link() {
        let host = ("host", "localhost:7201");
        assert!(is_allowed("/api/keys", &[host, ("origin", "http://localhost:7201")]));
        for origin in ["http://localhost:3000", "http://localhost", "null"] {
            assert!(!is_allowed("/api/keys", &[host, ("origin", origin)]), "{origin}");
        }
        assert!(is_allowed("/", &[host, ("sec-fetch-site", "cross-site")]));
        assert!(!is_allowed("/api/keys", &[host, ("sec-fetch-site", "same-site")]));
    }
}
