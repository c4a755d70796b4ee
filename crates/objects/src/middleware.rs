//! HTTP middleware that adapts the `object_store` client to S3's behavior.
//!
//! - Arbitrary keys can be listed and read: see [`keys`](super::keys).
//! - Completing a large multipart upload can take minutes, so it has a longer timeout.
//! - An upload has a checksum, which a bucket with Object Lock requires. Its timeout follows its size.
//! - S3 reports some transient errors with status 400. They are retried, as in the AWS SDKs.
//! - Requests fail fast if the service has never responded, and are retried longer otherwise.

use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, ReqwestConnector,
};
use reqwest::StatusCode;
use reqwest::header::CONTENT_LENGTH;

use super::keys::{ESCAPE, decode_escape, escape_key};

/// The timeout of one request, besides the time to send its payload.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The lowest upload rate that does not time out, about 1 Mbit/s.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// The fewest attempts to upload a part. A single one can outlast the client's retry deadline.
const PART_ATTEMPTS: u32 = 3;
/// The delay before a part's second attempt. It doubles for each further one.
const PART_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The timeout for completing a multipart upload.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long to retry a service that has never responded.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// The error codes that are transient even with status 400. `BadDigest` means corruption in transit.
const TRANSIENT_CODES: [&str; 11] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];

/// A connector that wraps HTTP clients in this middleware.
#[derive(Debug, Clone, Default)]
pub(super) struct S3Connector {
    /// The credentials for re-signing rewritten requests.
    pub(super) credentials: Arc<OnceLock<AwsCredentialProvider>>,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let untimed = options.clone().with_timeout_disabled();
        Ok(HttpClient::new(S3Middleware {
            default_client: ReqwestConnector::default().connect(options)?,
            untimed_client: ReqwestConnector::default().connect(&untimed)?,
            call_timeout: CALL_TIMEOUT,
            credentials: Arc::clone(&self.credentials),
            has_responded: AtomicBool::new(false),
            first_failure: OnceLock::new(),
        }))
    }
}

#[derive(Debug)]
struct S3Middleware {
    default_client: HttpClient,
    /// The client for requests that have a timeout of their own.
    untimed_client: HttpClient,
    call_timeout: Duration,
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
        // The client also sends a `PUT` to the instance metadata service, but without a payload.
        if method == "PUT" && request.headers().contains_key(CONTENT_LENGTH) {
            // Only a part is always idempotent: a whole object may be written conditionally.
            let attempts = if query.contains("partNumber=") { PART_ATTEMPTS } else { 1 };
            return self.upload(request, attempts).await;
        }
        let response = self.send(request, is_completion.then_some(COMPLETION_TIMEOUT)).await?;
        if !is_list || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let list = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        Ok(HttpResponse::from_parts(head, escape_listing(&list).into()))
    }

    /// Sends a payload with its checksum, in up to `attempts` attempts.
    async fn upload(
        &self,
        mut request: HttpRequest,
        attempts: u32,
    ) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        let timeout = self.call_timeout + Duration::from_secs(bytes / UPLOAD_BYTES_PER_SECOND_MIN);
        let has_header =
            |prefix| request.headers().keys().any(|it| it.as_str().starts_with(prefix));
        // A directory bucket supports neither MD5 nor Object Lock, and only the client can sign for
        // its session.
        if has_header("x-amz-s3session-token") {
            return self.send(request, Some(timeout)).await;
        }
        // Compatible services differ in the `x-amz-checksum-` headers that they reject, but all know
        // `Content-MD5`. The former are sent only if `AWS_CHECKSUM_ALGORITHM` is set.
        if !has_header("x-amz-checksum-") {
            let payload = HttpResponseBody::new(request.body().clone()).bytes().await?;
            let checksum = BASE64.encode(Md5::digest(&payload)).parse();
            let checksum = checksum.map_err(|_| request_error("invalid checksum header"))?;
            request.headers_mut().insert("content-md5", checksum);
        }
        let mut attempt = 1;
        loop {
            // A signature expires after 15 minutes, so each attempt needs its own.
            self.sign(&mut request).await?;
            let result = self.send(request.clone(), Some(timeout)).await;
            if attempt == attempts || !is_transient(&result) {
                return result;
            }
            tokio::time::sleep(PART_RETRY_DELAY * (1 << (attempt - 1))).await;
            attempt += 1;
        }
    }

    /// Sends a request once, with the default timeout unless it has its own.
    async fn send(
        &self,
        request: HttpRequest,
        timeout: Option<Duration>,
    ) -> Result<HttpResponse, HttpError> {
        let result = match timeout {
            None => self.default_client.execute(request).await,
            Some(timeout) => {
                let exchange = async {
                    let (head, body) = self.untimed_client.execute(request).await?.into_parts();
                    Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
                };
                let result = tokio::time::timeout(timeout, exchange).await;
                result.unwrap_or_else(|error| Err(HttpError::new(HttpErrorKind::Timeout, error)))
            }
        };
        let mut response = result.map_err(|error| self.limit_first_contact(error))?;
        // The client would reject the object for a value that is not ASCII, such as a file name in
        // `Content-Disposition`. No header that it needs has such a value.
        let headers = response.headers_mut();
        while let Some((name, _)) = headers.iter().find(|(_, value)| value.to_str().is_err()) {
            headers.remove(name.clone());
        }
        self.has_responded.store(true, Relaxed);
        correct_status(response).await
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
        *request.uri_mut() = uri.parse().map_err(|_| request_error("invalid URI for key"))?;
        self.sign(request).await
    }

    /// Replaces a request's signature, if it has one.
    async fn sign(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        let failed = |error| HttpError::new(HttpErrorKind::Unknown, error);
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

/// Changes an error's status where it would mislead `object_store`, which retries 408, 429 and 5xx.
async fn correct_status(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (mut head, mut body) = response.into_parts();
    if head.status == StatusCode::NOT_IMPLEMENTED {
        head.status = StatusCode::BAD_REQUEST;
    } else if head.status == StatusCode::BAD_REQUEST {
        let bytes = body.bytes().await?;
        let text = String::from_utf8_lossy(&bytes);
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
        if code.is_some_and(|(code, _)| TRANSIENT_CODES.contains(&code.trim())) {
            head.status = StatusCode::REQUEST_TIMEOUT;
        }
        body = bytes.into();
    }
    Ok(HttpResponse::from_parts(head, body))
}

/// Returns whether an idempotent request may succeed if it is repeated.
fn is_transient(result: &Result<HttpResponse, HttpError>) -> bool {
    match result.as_ref().map(HttpResponse::status) {
        Ok(StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) => true,
        Ok(status) => status.is_server_error(),
        Err(error) => !matches!(error.kind(), HttpErrorKind::Unknown | HttpErrorKind::Decode),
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
    use std::sync::Mutex;

    use super::*;

    /// A service that responds after a delay, and records the checksum of each request.
    #[derive(Debug)]
    struct SlowService(Duration, Arc<Mutex<Vec<String>>>);

    #[async_trait::async_trait]
    impl HttpService for SlowService {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let checksum = request.headers()["content-md5"].to_str().expect("text").to_owned();
            self.1.lock().expect("a lock").push(checksum);
            tokio::time::sleep(self.0).await;
            Ok(HttpResponse::new(String::new().into()))
        }
    }

    #[tokio::test]
    async fn upload_has_a_checksum_and_a_timeout_that_follows_its_size() {
        let upload = async |delay, query: &str, payload: Vec<u8>| {
            let checksums = Arc::default();
            let client = HttpClient::new(SlowService(delay, Arc::clone(&checksums)));
            let middleware = S3Middleware {
                default_client: client.clone(),
                untimed_client: client,
                call_timeout: Duration::from_millis(10),
                credentials: Arc::default(),
                has_responded: AtomicBool::new(true),
                first_failure: OnceLock::new(),
            };
            let (length, mut request) = (payload.len(), HttpRequest::new(payload.into()));
            request.headers_mut().insert(CONTENT_LENGTH, length.into());
            *request.method_mut() = reqwest::Method::PUT;
            *request.uri_mut() = format!("/bucket/key{query}").parse().expect("a URI");
            let result = middleware.execute(request).await.map(drop).map_err(|error| error.kind());
            (result, checksums.lock().expect("a lock").clone())
        };
        let (hang, part) = (Duration::from_secs(3600), "?partNumber=1&uploadId=u");
        // The digest of "abc" in RFC 1321.
        let timeouts =
            |n| (Err(HttpErrorKind::Timeout), vec!["kAFQmDzST7DWlj99KOF/cg==".into(); n]);
        assert_eq!(upload(hang, part, "abc".into()).await, timeouts(3));
        assert_eq!(upload(hang, "", "abc".into()).await, timeouts(1));
        let (result, attempts) = upload(Duration::from_millis(200), part, vec![0; 1 << 20]).await;
        assert_eq!((result, attempts.len()), (Ok(()), 1));
    }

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
