//! A minimal mock S3 server on loopback HTTP, with fault injection.
//!
//! Like a bucket with Object Lock, it refuses uploads without a checksum. Like some compatible
//! services, it knows only `Content-MD5`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The only bucket.
pub(crate) const BUCKET: &str = "books";
/// The only accepted access key id.
pub(crate) const KEY_ID: &str = "someone";
/// Objects per page of a listing.
const PAGE: usize = 3;

/// Points a command at the server at `endpoint`, and hides the user's own AWS settings from it.
pub(crate) fn configure(command: &mut Command, endpoint: &str) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("AWS_") {
            command.env_remove(name);
        }
    }
    command
        .env("HOME", ".")
        .env("AWS_ACCESS_KEY_ID", KEY_ID)
        .env("AWS_SECRET_ACCESS_KEY", "secret")
        .env("AWS_REGION", "eu-test-1")
        .env("AWS_ENDPOINT_URL", endpoint);
}

type Headers = Vec<(String, String)>;

#[derive(Default)]
struct BucketContents {
    objects: BTreeMap<String, Vec<u8>>,
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
    /// The user-defined metadata of objects, by key.
    object_metadata: BTreeMap<String, Headers>,
    /// The same for unfinished uploads, by upload id.
    upload_metadata: BTreeMap<String, Headers>,
    /// The keys in an archive storage class. They are listed as a year older than the others.
    archived: BTreeSet<String>,
    denies_deletions: bool,
    /// A key and its next content, with the number of requests for it that still see the current one.
    replacement: Option<(String, Vec<u8>, u64)>,
}

#[derive(Default)]
struct Shared {
    contents: Mutex<BucketContents>,
    numbers: AtomicU64,
    /// Number of upcoming requests that get a 503.
    unavailable: AtomicU64,
    /// Number of upcoming object responses that are truncated.
    truncations: AtomicU64,
    /// An error code, and the number of upcoming requests of each method that get it with a 400.
    bad_requests: Mutex<(&'static str, BTreeMap<String, u64>)>,
    /// All requests get a 503 until this time.
    slow_until: Mutex<Option<Instant>>,
    /// Number of upcoming uploads that complete without a response.
    silent: AtomicU64,
    /// Number of upcoming uploads whose completion is denied.
    denied: AtomicU64,
    /// The key whose requests fail permanently.
    broken_key: Mutex<Option<String>>,
    requests: AtomicU64,
    parts: AtomicU64,
}

/// A running server. Its threads live until the process exits.
pub(crate) struct S3Server {
    shared: Arc<Shared>,
    address: String,
}

impl S3Server {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let shared = Arc::<Shared>::default();
        let serving = Arc::clone(&shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&serving);
                std::thread::spawn(move || {
                    // Clients may disconnect at any time.
                    let _ = shared.serve(stream);
                });
            }
        });
        Self { shared, address }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn remove_prefix(&self, prefix: &str) {
        self.shared
            .contents
            .lock()
            .expect("a lock")
            .objects
            .retain(|key, _| !key.starts_with(prefix));
    }

    pub(crate) fn put(&self, key: &str, bytes: impl Into<Vec<u8>>) {
        self.shared.contents.lock().expect("a lock").objects.insert(key.to_owned(), bytes.into());
    }

    /// Replaces an object once it has had this many further requests.
    pub(crate) fn replace_after(&self, requests: u64, key: &str, bytes: impl Into<Vec<u8>>) {
        let replacement = (key.to_owned(), bytes.into(), requests);
        self.shared.contents.lock().expect("a lock").replacement = Some(replacement);
    }

    /// Returns the objects whose keys start with `prefix`.
    pub(crate) fn objects(&self, prefix: &str) -> BTreeMap<String, Vec<u8>> {
        let contents = self.shared.contents.lock().expect("a lock");
        let found = contents.objects.iter().filter(|(key, _)| key.starts_with(prefix));
        found.map(|(key, bytes)| (key.clone(), bytes.clone())).collect()
    }

    /// Returns the number of multipart uploads that are neither completed nor aborted.
    pub(crate) fn uploads_open(&self) -> usize {
        self.shared.contents.lock().expect("a lock").uploads.len()
    }

    /// Answers the next `unavailable` requests with 503, and truncates the next `cuts` object
    /// responses.
    pub(crate) fn fail(&self, unavailable: u64, truncations: u64) {
        self.shared.unavailable.store(unavailable, SeqCst);
        self.shared.truncations.store(truncations, SeqCst);
    }

    /// Answers the next `count` requests of each of these methods with status 400 and this code.
    pub(crate) fn fail_with_400(&self, code: &'static str, methods: &[&str], count: u64) {
        let counts = methods.iter().map(|&method| (method.to_owned(), count)).collect();
        *self.shared.bad_requests.lock().expect("a lock") = (code, counts);
    }

    /// Answers every request with `SlowDown` for this long.
    pub(crate) fn slow_down(&self, time: Duration) {
        *self.shared.slow_until.lock().expect("a lock") = Some(Instant::now() + time);
    }

    /// Completes the next `uploads` uploads without responding.
    pub(crate) fn finish_silently(&self, uploads: u64) {
        self.shared.silent.store(uploads, SeqCst);
    }

    /// Denies the completion of the next `uploads` uploads.
    pub(crate) fn deny_completions(&self, uploads: u64) {
        self.shared.denied.store(uploads, SeqCst);
    }

    /// Answers all requests for `key` with an error that is not retried.
    pub(crate) fn break_key(&self, key: &str) {
        *self.shared.broken_key.lock().expect("a lock") = Some(key.to_owned());
    }

    /// Moves an object to an archive storage class, in which it cannot be read.
    pub(crate) fn archive(&self, key: &str) {
        self.shared.contents.lock().expect("a lock").archived.insert(key.to_owned());
    }

    /// Sets whether the deletion of objects is denied.
    pub(crate) fn deny_deletions(&self, is_denied: bool) {
        self.shared.contents.lock().expect("a lock").denies_deletions = is_denied;
    }

    /// Returns the number of injected failures that have not occurred yet.
    pub(crate) fn failures_left(&self) -> u64 {
        let bad_requests: u64 = self.shared.bad_requests.lock().expect("a lock").1.values().sum();
        self.shared.unavailable.load(SeqCst) + self.shared.truncations.load(SeqCst) + bad_requests
    }

    /// Returns the number of uploaded parts.
    pub(crate) fn parts(&self) -> u64 {
        self.shared.parts.load(SeqCst)
    }

    pub(crate) fn requests(&self) -> u64 {
        self.shared.requests.load(SeqCst)
    }
}

struct Request {
    method: String,
    /// The bucket and the optional key, from the path.
    bucket: String,
    key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Request {
    fn metadata(&self) -> Headers {
        let headers = self.headers.clone().into_iter();
        headers.filter(|(name, _)| name.starts_with("x-amz-meta-")).collect()
    }
}

struct Response {
    status: &'static str,
    headers: Headers,
    body: Vec<u8>,
    /// The content length to report for `HEAD`.
    length: Option<usize>,
}

impl Response {
    fn new(status: &'static str, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), body: body.into(), length: None }
    }

    fn error(status: &'static str, code: &str) -> Self {
        Self::new(status, format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>"))
    }

    fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }
}

fn take(count: &AtomicU64) -> bool {
    count.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok()
}

impl Shared {
    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut writer = stream.try_clone()?;
        let mut reader = BufReader::new(stream);
        while let Some(request) = read(&mut reader)? {
            self.requests.fetch_add(1, SeqCst);
            let slow_until = *self.slow_until.lock().expect("a lock");
            let is_slow = slow_until.is_some_and(|until| Instant::now() < until);
            let response = if is_slow || take(&self.unavailable) {
                Response::error("503 Service Unavailable", "SlowDown")
            } else {
                self.respond(&request)
            };
            let completes = request.method == "POST" && request.query.contains_key("uploadId");
            if completes && response.status == "200 OK" && take(&self.silent) {
                return Ok(());
            }
            let mut head = format!("HTTP/1.1 {}\r\n", response.status);
            let length = response.length.unwrap_or(response.body.len());
            let _ = write!(head, "content-length: {length}\r\n");
            for (name, value) in &response.headers {
                let _ = write!(head, "{name}: {value}\r\n");
            }
            writer.write_all(head.as_bytes())?;
            writer.write_all(b"\r\n")?;
            let is_object = request.method == "GET" && !request.key.is_empty();
            if is_object && response.body.len() > 1 && take(&self.truncations) {
                writer.write_all(&response.body[..response.body.len() / 2])?;
                return Ok(());
            }
            // The client would take a body for the start of the next response.
            if request.method != "HEAD" {
                writer.write_all(&response.body)?;
            }
        }
        Ok(())
    }

    /// Returns the error for an upload without a signed checksum, or an injected 400.
    fn refusal(&self, Request { method, headers, .. }: &Request) -> Option<Response> {
        if headers.keys().any(|name| name.starts_with("x-amz-checksum-")) {
            return Some(Response::error("501 Not Implemented", "NotImplemented"));
        }
        let has_checksum =
            headers.contains_key("content-md5") && headers["authorization"].contains("content-md5");
        if method == "PUT" && !has_checksum {
            return Some(Response::error("400 Bad Request", "InvalidRequest"));
        }
        let (code, counts) = &mut *self.bad_requests.lock().expect("a lock");
        let left = counts.get_mut(method)?;
        *left = left.checked_sub(1)?;
        Some(Response::error("400 Bad Request", code))
    }

    fn respond(&self, request: &Request) -> Response {
        let signed = request.headers.get("authorization").is_some_and(|value| {
            value.starts_with(&format!("AWS4-HMAC-SHA256 Credential={KEY_ID}/"))
                && value.contains("/eu-test-1/s3/aws4_request")
        });
        if !signed {
            return Response::error("403 Forbidden", "AccessDenied");
        }
        if request.bucket != BUCKET {
            return Response::error("404 Not Found", "NoSuchBucket");
        }
        if self.broken_key.lock().expect("a lock").as_ref() == Some(&request.key) {
            return Response::error("400 Bad Request", "InvalidRequest");
        }
        if let Some(refusal) = self.refusal(request) {
            return refusal;
        }
        let mut contents = self.contents.lock().expect("a lock");
        if let Some((key, bytes, left)) = contents.replacement.take_if(|it| it.0 == request.key) {
            match left.checked_sub(1) {
                Some(left) => contents.replacement = Some((key, bytes, left)),
                None => drop(contents.objects.insert(key, bytes)),
            }
        }
        let upload = request.query.get("uploadId").cloned().unwrap_or_default();
        match (request.method.as_str(), request.key.is_empty()) {
            ("GET", true) => list(&contents, &request.query),
            // Some S3-compatible services lack bulk deletion.
            ("POST", true) => Response::error("501 Not Implemented", "NotImplemented"),
            ("GET", false) if contents.archived.contains(&request.key) => {
                Response::error("403 Forbidden", "InvalidObjectState")
            }
            ("DELETE", false) if upload.is_empty() && contents.denies_deletions => {
                Response::error("403 Forbidden", "AccessDenied")
            }
            ("GET" | "HEAD", false) => match contents.objects.get(&request.key) {
                Some(bytes) => {
                    let metadata = contents.object_metadata.get(&request.key).into_iter().flatten();
                    metadata.fold(object(request, bytes), |it, (name, value)| it.with(name, value))
                }
                None => Response::error("404 Not Found", "NoSuchKey"),
            },
            ("PUT", false) if !upload.is_empty() => {
                let number = request.query["partNumber"].parse().expect("a number");
                let Some(parts) = contents.uploads.get_mut(&upload) else {
                    return Response::error("404 Not Found", "NoSuchUpload");
                };
                parts.insert(number, request.body.clone());
                self.parts.fetch_add(1, SeqCst);
                Response::new("200 OK", "").with("etag", format!("\"part-{number}\""))
            }
            ("PUT", false) => {
                let current = contents.objects.get(&request.key).map(|bytes| etag(bytes));
                if request.headers.contains_key("if-none-match") && current.is_some()
                    || request
                        .headers
                        .get("if-match")
                        .is_some_and(|it| Some(it) != current.as_ref())
                {
                    return Response::error("412 Precondition Failed", "PreconditionFailed");
                }
                contents.objects.insert(request.key.clone(), request.body.clone());
                contents.object_metadata.insert(request.key.clone(), request.metadata());
                Response::new("200 OK", "").with("etag", "\"whole\"")
            }
            ("POST", false) if upload.is_empty() => {
                let upload = format!("upload-{}", self.numbers.fetch_add(1, SeqCst));
                let key = &request.key;
                let text = format!(
                    "<InitiateMultipartUploadResult><Bucket>{BUCKET}</Bucket><Key>{key}</Key>\
                     <UploadId>{upload}</UploadId></InitiateMultipartUploadResult>"
                );
                contents.upload_metadata.insert(upload.clone(), request.metadata());
                contents.uploads.insert(upload, BTreeMap::new());
                Response::new("200 OK", text)
            }
            ("POST", false) if take(&self.denied) => {
                Response::error("403 Forbidden", "AccessDenied")
            }
            ("POST", false) => {
                let Some(parts) = contents.uploads.remove(&upload) else {
                    return Response::error("404 Not Found", "NoSuchUpload");
                };
                let last = parts.keys().next_back().copied().unwrap_or_default();
                let is_small =
                    |(number, part): (&u32, &Vec<u8>)| *number < last && part.len() < 5 << 20;
                if parts.iter().any(is_small) || last > 10_000 {
                    return Response::error("400 Bad Request", "EntityTooSmall");
                }
                let whole = parts.into_values().flatten().collect();
                contents.objects.insert(request.key.clone(), whole);
                let metadata = contents.upload_metadata.remove(&upload).unwrap_or_default();
                contents.object_metadata.insert(request.key.clone(), metadata);
                let text = "<CompleteMultipartUploadResult><ETag>\"whole\"</ETag>\
                            </CompleteMultipartUploadResult>";
                Response::new("200 OK", text)
            }
            ("DELETE", false) => {
                if upload.is_empty() {
                    contents.objects.remove(&request.key);
                } else {
                    contents.uploads.remove(&upload);
                }
                Response::new("204 No Content", "")
            }
            _ => Response::error("405 Method Not Allowed", "MethodNotAllowed"),
        }
    }
}

fn etag(bytes: &[u8]) -> String {
    // Hashing all of a large object for each range would be slow.
    let tail =
        bytes.iter().rev().take(64).fold(0_u64, |sum, it| sum.wrapping_mul(31) ^ u64::from(*it));
    format!("\"{}-{tail:x}\"", bytes.len())
}

fn object(request: &Request, bytes: &[u8]) -> Response {
    let etag = etag(bytes);
    if request.headers.get("if-match").is_some_and(|expected| *expected != etag) {
        return Response::error("412 Precondition Failed", "PreconditionFailed");
    }
    let respond = |status, body: &[u8]| {
        Response::new(status, body)
            .with("etag", &etag)
            .with("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT")
            // S3 returns this header as it was uploaded.
            .with("content-disposition", "attachment; filename=\"März.csv\"")
    };
    if request.method == "HEAD" {
        return Response { length: Some(bytes.len()), ..respond("200 OK", b"") };
    }
    let range = request.headers.get("range").and_then(|range| range.strip_prefix("bytes="));
    let Some((from, to)) = range.and_then(|range| range.split_once('-')) else {
        return respond("200 OK", bytes);
    };
    let from: usize = from.parse().expect("a number");
    let to = to.parse().map_or(bytes.len(), |last: usize| bytes.len().min(last + 1));
    let range = format!("bytes {from}-{}/{}", to.saturating_sub(1), bytes.len());
    respond("206 Partial Content", &bytes[from..to]).with("content-range", range)
}

fn list(contents: &BucketContents, query: &BTreeMap<String, String>) -> Response {
    let prefix = query.get("prefix").cloned().unwrap_or_default();
    let after = query.get("continuation-token").cloned().unwrap_or_default();
    let mut found =
        contents.objects.iter().filter(|(key, _)| key.starts_with(&prefix) && **key > after);
    let page: Vec<_> = found.by_ref().take(PAGE).collect();
    let is_more = found.next().is_some();
    let mut text = format!(
        "<ListBucketResult><Name>{BUCKET}</Name><Prefix>{prefix}</Prefix><KeyCount>{}</KeyCount>\
         <MaxKeys>{PAGE}</MaxKeys><IsTruncated>{is_more}</IsTruncated>",
        page.len()
    );
    for (key, bytes) in &page {
        let length = bytes.len();
        let year = if contents.archived.contains(*key) { 2023 } else { 2024 };
        let _ = write!(
            text,
            "<Contents><Key>{key}</Key><LastModified>{year}-01-01T00:00:00.000Z</LastModified>\
             <ETag>\"{length}\"</ETag><Size>{length}</Size></Contents>"
        );
    }
    if let (true, Some((last, _))) = (is_more, page.last()) {
        let _ = write!(text, "<NextContinuationToken>{last}</NextContinuationToken>");
    }
    Response::new("200 OK", text + "</ListBucketResult>")
}

/// Reads the next request, or returns `None` at the end of the connection.
fn read(reader: &mut impl BufRead) -> io::Result<Option<Request>> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace().map(str::to_owned);
    let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let length = headers.get("content-length").and_then(|length| length.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let query = pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (percent_decode(name), percent_decode(&value.replace('+', "%20")))
    });
    let query = query.collect();
    // A proxy request has an absolute URL, with the bucket in the host name.
    let (bucket, key) = match path.strip_prefix("http://") {
        Some(address) => {
            let (host, key) = address.split_once('/').unwrap_or((address, ""));
            (host.split('.').next().unwrap_or_default(), key)
        }
        None => {
            let path = path.strip_prefix('/').unwrap_or(path);
            path.split_once('/').unwrap_or((path, ""))
        }
    };
    let (bucket, key) = (percent_decode(bucket), percent_decode(key));
    Ok(Some(Request { method, bucket, key, query, headers, body }))
}

/// Percent-decodes text.
fn percent_decode(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let hex = after.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
        let byte = hex.and_then(|hex| u8::from_str_radix(hex, 16).ok());
        match byte.filter(|_| *first == b'%') {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
