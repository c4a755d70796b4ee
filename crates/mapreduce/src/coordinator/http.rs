//! The coordinator's HTTP endpoints: status pages, JSON status and Prometheus metrics.
//!
//! If a password is set, commands, paths and stderr are shown only to requests that present it, by
//! basic authentication with any user name or as a bearer token. Others get the rest. Like
//! the console, the pages check `Host` against DNS rebinding.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_console::check_host;
use kontiki_net::{LiveSecurity, Role};
use kontiki_schedule::JobId;
use serde_json::Value;
use tokio::net::TcpListener;

use super::core::CoreHandle;
use super::{pages, status};
use crate::runtime::run_blocking;

/// The names under which the pages may be opened, besides IP addresses and `localhost`.
pub(super) type Hosts = Arc<OnceLock<Vec<String>>>;

#[derive(Clone)]
struct HttpState {
    core: CoreHandle,
    history: Option<Arc<PathBuf>>,
    security: LiveSecurity,
}

impl HttpState {
    fn is_authorized(&self, headers: &HeaderMap) -> bool {
        let demand = self.security.demand(Role::Viewer);
        presented_password(headers).map_or(!demand.needs_token(), |it| demand.accepts(&it))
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
    security: LiveSecurity,
    hosts: Hosts,
) {
    let pages = HttpState { core, history: history.map(Arc::new), security };
    let routes = Router::new()
        .route("/", get(overview_page))
        .route("/login", get(login))
        .route("/status.json", get(status_json))
        .route("/jobs/{job}", get(job_page))
        .route("/history/{job}", get(history_json))
        .route_layer(from_fn_with_state(hosts, require_known_host))
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .with_state(pages);
    if let Err(error) = axum::serve(listener, routes).await {
        tracing::warn!(%error, "HTTP server failed");
    }
}

async fn require_known_host(State(hosts): State<Hosts>, request: Request, next: Next) -> Response {
    match check_host(request.headers(), hosts.get().map_or(&[], Vec::as_slice), "--http-hosts") {
        Ok(_) => next.run(request).await,
        Err(error) => error.into_response(),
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
