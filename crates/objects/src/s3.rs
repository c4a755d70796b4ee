//! The `s3://BUCKET/KEY` backend for S3 and compatible services, configured by the standard `AWS_*`
//! variables and profiles.
//!
//! Transient errors (failed or broken connections, timeouts, throttling and 5xx) are retried for
//! three minutes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use super::Store;
use super::middleware::{CALL_TIMEOUT, S3Connector};
use super::profile::AwsProfile;

/// The retry limit, which is high enough that only `RETRY_TIMEOUT` matters.
const RETRIES: usize = 1000;
/// The retry deadline. It outlasts `SlowDown` throttling, which takes seconds, and stays below the
/// five minutes for which credentials are guaranteed to be valid.
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment variables that select a credential source.
const CREDENTIAL_VARIABLES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
];

const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// Creates a client for `bucket`, configured from the environment.
pub(super) fn open(bucket: &str) -> io::Result<Store> {
    let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidInput, message);
    if bucket.is_empty() {
        return Err(invalid("missing bucket name: expected s3://BUCKET/KEY".into()));
    }
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let unsigned = std::env::var("AWS_SKIP_SIGNATURE").is_ok_and(|value| value != "false");
    let has_credentials = unsigned || CREDENTIAL_VARIABLES.into_iter().any(is_set);
    // Variables take precedence over profiles. An explicitly named profile still supplies the
    // remaining settings.
    let read = || AwsProfile::load(|name| std::env::var(name).ok());
    let profile = match has_credentials {
        true if is_set("AWS_PROFILE") => read().unwrap_or_default(),
        true => None,
        false => read()?,
    };
    if !has_credentials && profile.is_none() {
        return Err(invalid(
            "no credentials for S3\nhint: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_PROFILE, or \
             AWS_SKIP_SIGNATURE=true for a public bucket"
                .into(),
        ));
    }
    let profile_setting = |name: &str| profile.as_ref().and_then(|profile| profile.get(name));
    let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|url| !url.is_empty()))
        .or_else(|| profile_setting("endpoint_url").map(str::to_owned));
    // An explicit `http://` endpoint opts out of TLS.
    let allow_http = endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    // The HTTP client uses the process-wide crypto provider, which may already be installed.
    #[expect(deprecated, reason = "see `rustls` in the workspace's Cargo.toml")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(5), ..BackoffConfig::default() };
    let retry = RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_TIMEOUT, backoff };
    let options = ClientOptions::new()
        .with_allow_http(allow_http)
        .with_timeout(CALL_TIMEOUT)
        .with_connect_timeout(CONNECT_TIMEOUT);
    let connector = S3Connector::default();
    let credentials = Arc::clone(&connector.credentials);
    let mut builder = AmazonS3Builder::from_env()
        .with_client_options(options)
        .with_retry(retry)
        .with_http_connector(connector)
        // Not every service supports bulk deletes, and there are few output objects.
        .with_disable_bulk_delete(true)
        .with_bucket_name(bucket);
    if let Some(profile) = profile.as_ref().filter(|_| !has_credentials) {
        let (id, secret) = profile.credentials()?;
        builder = builder.with_access_key_id(id).with_secret_access_key(secret);
        if let Some(token) = profile.get("aws_session_token") {
            builder = builder.with_token(token);
        }
    }
    if let Some(region) =
        profile_setting("region").filter(|_| !REGION_VARIABLES.into_iter().any(is_set))
    {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = &endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    let virtual_hosted = builder.get_config_value(&AmazonS3ConfigKey::VirtualHostedStyleRequest);
    if let Some(endpoint) = endpoint.filter(|_| virtual_hosted.is_some_and(|value| value == "true"))
    {
        builder = builder.with_endpoint(virtual_hosted_endpoint(&endpoint, bucket));
    }
    let store = builder.build().map_err(|error| invalid(error.to_string()))?;
    // Cannot fail, because the connector is new.
    let _ = credentials.set(Arc::clone(store.credentials()));
    Ok(Arc::new(store))
}

/// Returns the virtual-hosted endpoint for `bucket`. The endpoint is unchanged if it already names
/// the bucket or is an IP address.
fn virtual_hosted_endpoint(endpoint: &str, bucket: &str) -> String {
    let Some((scheme, rest)) = endpoint.split_once("://") else { return endpoint.to_owned() };
    let host = rest.split(['/', ':']).next().unwrap_or_default();
    let is_ip = rest.starts_with('[') || host.parse::<std::net::Ipv4Addr>().is_ok();
    if is_ip || rest.starts_with(&format!("{bucket}.")) {
        return endpoint.to_owned();
    }
    format!("{scheme}://{bucket}.{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_bucket_to_host_once() {
        for (endpoint, expected) in [
            ("https://s3.host:9000", "https://books.s3.host:9000"),
            ("https://books.s3.host", "https://books.s3.host"),
            ("http://127.0.0.1:9000", "http://127.0.0.1:9000"),
            ("http://[::1]:9000", "http://[::1]:9000"),
        ] {
            assert_eq!(virtual_hosted_endpoint(endpoint, "books"), expected);
        }
    }
}
