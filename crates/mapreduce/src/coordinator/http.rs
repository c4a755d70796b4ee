//! The coordinator's HTTP endpoints: status pages, JSON status and Prometheus metrics.
//!
//! If a password is set, commands, paths and stderr are shown only to requests that present it, by
//! basic authentication with any user name or as a bearer token. Others get the rest.

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_schedule::JobId;
use serde_json::Value;
use tokio::net::TcpListener;

use super::core::CoreHandle;
use super::{pages, status};
use crate::rpc::access::Secret;
use crate::runtime::run_blocking;

#[derive(Clone)]
struct HttpState {
    core: CoreHandle,
    history: Option<Arc<PathBuf>>,
    password: Option<Secret>,
}

impl HttpState {
    fn is_authorized(&self, headers: &HeaderMap) -> bool {
        let Some(password) = &self.password else { return true };
        presented_password(headers).is_some_and(|presented| password.matches(&presented))
    }

    /// Returns the part of a status that the request may see.
    fn filter(&self, mut status: Value, headers: &HeaderMap) -> Value {
        if !self.is_authorized(headers) && status.is_object() {
            status::redact(&mut status);
            status["redacted"] = true.into();
        }
        status
    }
}

fn presented_password(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, credentials) =
        headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(credentials.into());
    }
    let decoded =
        STANDARD.decode(credentials).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    decoded.splitn(2, |byte| *byte == b':').nth(1).map(<[u8]>::to_vec)
}

/// Serves HTTP until the future is dropped.
pub(super) async fn serve(
    listener: TcpListener,
    core: CoreHandle,
    history: Option<PathBuf>,
    password: Option<Secret>,
) {
    let pages = HttpState { core, history: history.map(Arc::new), password };
    let routes = Router::new()
        .route("/", get(overview_page))
        .route("/login", get(login))
        .route("/status.json", get(status_json))
        .route("/metrics", get(metrics))
        .route("/jobs/{job}", get(job_page))
        .route("/history/{job}", get(history_json))
        .route("/healthz", get(|| async { "ok\n" }))
        .with_state(pages);
    if let Err(error) = axum::serve(listener, routes).await {
        tracing::warn!(%error, "HTTP server failed");
    }
}

/// Makes a browser ask for the password, which it then sends with every request.
async fn login(State(pages): State<HttpState>, headers: HeaderMap) -> Response {
    if pages.is_authorized(&headers) {
        return Redirect::to("/").into_response();
    }
    let challenge =
        [(header::WWW_AUTHENTICATE, "Basic realm=\"Kontiki MapReduce\", charset=\"UTF-8\"")];
    (StatusCode::UNAUTHORIZED, challenge, "the password is required\n").into_response()
}

async fn fetch_status(pages: &HttpState, headers: &HeaderMap) -> Result<Value, Response> {
    let status = pages.core.call(|core, now| core.cluster_status(now)).await;
    let status = status.map(|status| pages.filter(status, headers));
    status.map_err(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn overview_page(State(pages): State<HttpState>, headers: HeaderMap) -> Response {
    match fetch_status(&pages, &headers).await {
        Ok(status) => Html(pages::render_overview(&status)).into_response(),
        Err(response) => response,
    }
}

async fn status_json(State(pages): State<HttpState>, headers: HeaderMap) -> Response {
    match fetch_status(&pages, &headers).await {
        Ok(status) => axum::Json(status).into_response(),
        Err(response) => response,
    }
}

async fn metrics(State(pages): State<HttpState>) -> Response {
    let text = pages.core.call(|core, now| status::render_metrics(&core.scheduler, now)).await;
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    match text {
        Ok(text) => ([(header::CONTENT_TYPE, content_type)], text).into_response(),
        Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

/// Serves a job's page, falling back to the history file if the scheduler no longer has the job.
async fn job_page(
    State(pages): State<HttpState>,
    Path(job): Path<String>,
    headers: HeaderMap,
) -> Response {
    let Ok(id) = job.parse::<JobId>() else { return StatusCode::NOT_FOUND.into_response() };
    let live_status = match pages.core.call(move |core, now| core.job_status(id, now)).await {
        Ok(live_status) => live_status,
        Err(_) => return StatusCode::SERVICE_UNAVAILABLE.into_response(),
    };
    let job = match live_status {
        Some(job) => Some(job),
        None => read_history(&pages, &job).await,
    };
    match job {
        Some(job) => Html(pages::render_job(&pages.filter(job, &headers))).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Serves the history of an ended job as JSON, including jobs from before a restart.
async fn history_json(
    State(pages): State<HttpState>,
    Path(job): Path<String>,
    headers: HeaderMap,
) -> Response {
    match read_history(&pages, &job).await {
        Some(job) => axum::Json(pages.filter(job, &headers)).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Reads the history file of an ended job.
async fn read_history(pages: &HttpState, job: &str) -> Option<Value> {
    let job = job.trim_end_matches(".json").parse::<JobId>().ok()?;
    let path = pages.history.as_ref()?.join(format!("{job}.json"));
    serde_json::from_slice(&run_blocking(move || std::fs::read(path)).await.ok()?.ok()?).ok()
}
