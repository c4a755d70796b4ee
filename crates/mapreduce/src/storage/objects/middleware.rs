//! HTTP middleware that adapts the `object_store` client to S3's behavior.
//!
//! - Arbitrary keys can be listed and read: see [`keys`](super::keys).
//! - Completing a large multipart upload can take minutes, so it has a longer timeout.
//! - Requests fail fast if the service has never responded, and are retried longer otherwise.

use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use reqwest::StatusCode;

use super::keys::{ESCAPE, decode_escape, escape_key};

/// The timeout for completing a multipart upload.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long to retry a service that has never responded.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connector that wraps HTTP clients in this middleware.
#[derive(Debug, Clone, Default)]
pub(super) struct Connector {
    /// The credentials for re-signing rewritten requests.
    pub(super) credentials: Arc<OnceLock<AwsCredentialProvider>>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let completion_options = options.clone().with_timeout(COMPLETION_TIMEOUT);
        Ok(HttpClient::new(S3Middleware {
            default_client: ReqwestConnector::default().connect(options)?,
            completion_client: ReqwestConnector::default().connect(&completion_options)?,
            credentials: Arc::clone(&self.credentials),
            has_responded: AtomicBool::new(false),
            first_failure: OnceLock::new(),
        }))
    }
}

#[derive(Debug)]
struct S3Middleware {
    default_client: HttpClient,
    completion_client: HttpClient,
    credentials: Arc<OnceLock<AwsCredentialProvider>>,
    has_responded: AtomicBool,
    first_failure: OnceLock<Instant>,
}

type ResponseFuture<'a> =
    Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'a>>;

impl HttpService for S3Middleware {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> ResponseFuture<'b>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.execute(request))
    }
}

fn request_error(message: &'static str) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(message))
}

impl S3Middleware {
    async fn execute(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().to_string();
        if let Some(uri) = unescape_uri(&uri) {
            self.rewrite_uri(&mut request, &uri).await?;
        }
        let method = request.method().as_str();
        let (_, query) = uri.split_once('?').unwrap_or_default();
        let is_list = method == "GET" && query.contains("list-type=2");
        let is_completion = method == "POST" && query.contains("uploadId=");
        let client = if is_completion { &self.completion_client } else { &self.default_client };
        let mut response =
            client.execute(request).await.map_err(|error| self.limit_first_contact(error))?;
        self.has_responded.store(true, Relaxed);
        if response.status() == StatusCode::NOT_IMPLEMENTED {
            // `object_store` retries every 5xx status, but this one is permanent.
            *response.status_mut() = StatusCode::BAD_REQUEST;
        }
        if !is_list || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let list = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        Ok(HttpResponse::from_parts(head, escape_listing(&list).into()))
    }

    /// Makes `error` non-retryable if the service has never responded and `FIRST_CONTACT_TIMEOUT`
    /// has elapsed.
    fn limit_first_contact(&self, error: HttpError) -> HttpError {
        let since = self.first_failure.get_or_init(Instant::now);
        if self.has_responded.load(Relaxed) || since.elapsed() < FIRST_CONTACT_TIMEOUT {
            return error;
        }
        HttpError::new(HttpErrorKind::Unknown, error)
    }

    /// Rewrites a request's URI, and re-signs the request if it was signed.
    async fn rewrite_uri(&self, request: &mut HttpRequest, uri: &str) -> Result<(), HttpError> {
        let path = uri.split('?').next().unwrap_or_default();
        if path.split('/').any(|part| part == "." || part == "..") {
            return Err(request_error(
                "keys with `.` or `..` segments cannot be requested over HTTP",
            ));
        }
        let failed = |error| HttpError::new(HttpErrorKind::Unknown, error);
        *request.uri_mut() = uri.parse().map_err(|_| request_error("invalid URI for key"))?;
        let Some(signature) = request.headers_mut().remove("authorization") else { return Ok(()) };
        // AWS4-HMAC-SHA256 Credential=KEY/DATE/REGION/s3/aws4_request, ...
        let signature = signature.to_str().unwrap_or_default().to_owned();
        let region = signature.split('/').nth(2).unwrap_or_default();
        let digest = request.headers().get("x-amz-content-sha256").and_then(|text| {
            let text = text.to_str().ok()?;
            let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
            (0..text.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>()
        });
        let Some(credentials) = self.credentials.get() else {
            return Err(request_error("credentials are not initialized"));
        };
        let credential = credentials.get_credential().await.map_err(failed)?;
        AwsAuthorizer::new(&credential, "s3", region)
            .with_sign_payload(digest.is_some())
            .try_authorize(request, digest.as_deref())
            .map_err(failed)
    }
}

/// Returns the URI with its key unescaped, or `None` if it contains no escape sequences.
fn unescape_uri(uri: &str) -> Option<String> {
    let encoded_escape: String =
        ESCAPE.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect();
    let mut parts = uri.split(&encoded_escape);
    let mut decoded = parts.next()?.to_owned();
    let mut has_escapes = false;
    for part in parts {
        has_escapes = true;
        let (code, rest) = match part.strip_prefix('%') {
            Some(hex) => {
                let (hex, rest) = hex.split_at_checked(2)?;
                (char::from(u8::from_str_radix(hex, 16).ok()?), rest)
            }
            None => (part.chars().next()?, part.get(1..)?),
        };
        let bytes = decode_escape(code).map(String::from).unwrap_or_default();
        decoded.extend(bytes.bytes().map(|byte| format!("%{byte:02X}")));
        decoded.push_str(rest);
    }
    has_escapes.then_some(decoded)
}

/// Escapes the keys in a listing response, so that `object_store` accepts them.
fn escape_listing(list: &str) -> String {
    let mut escaped = String::with_capacity(list.len());
    let mut rest = list;
    while let Some((before, after)) = rest.split_once("<Key>") {
        let (key, after) = after.split_once("</Key>").unwrap_or((after, ""));
        escaped.push_str(before);
        escaped.push_str("<Key>");
        escaped.push_str(&escape_key(&decode_control_references(key)));
        escaped.push_str("</Key>");
        rest = after;
    }
    escaped.push_str(rest);
    escaped
}

/// Decodes the XML character references that stand for control characters.
fn decode_control_references(text: &str) -> String {
    let mut parts = text.split("&#");
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let number = part.split_once(';').and_then(|(number, rest)| {
            let number = match number.strip_prefix(['x', 'X']) {
                Some(hex) => u8::from_str_radix(hex, 16),
                None => number.parse(),
            };
            Some((char::from(number.ok()?), rest)).filter(|(char, _)| char.is_ascii_control())
        });
        match number {
            Some((control, rest)) => {
                decoded.push(control);
                decoded.push_str(rest);
            }
            None => {
                decoded.push_str("&#");
                decoded.push_str(part);
            }
        }
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_keys_round_trip_to_uris() {
        let list = "<A><Key>a//b&amp;c</Key><Key>x&#xA;&#38;</Key><Key>d/</Key></A>";
        let escaped = escape_listing(list);
        let keys: Vec<&str> =
            escaped.split("<Key>").skip(1).filter_map(|key| key.split("</Key>").next()).collect();
        assert_eq!(keys.len(), 3);
        for (key, expected) in keys.iter().zip(["a//b&amp;c", "x%0A&#38;", "d/"]) {
            let encoded: String = key
                .chars()
                .map(|char| match char {
                    ESCAPE => "%EF%A3%BE".to_owned(),
                    '!' => "%21".to_owned(),
                    char => char.to_string(),
                })
                .collect();
            assert_eq!(unescape_uri(&encoded).expect("has escapes"), expected);
        }
        assert_eq!(unescape_uri("http://host/bucket/a?prefix=b"), None);
    }
}
