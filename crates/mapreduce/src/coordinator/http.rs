//! The coordinator's HTTP endpoints: status pages, JSON status and Prometheus metrics.

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use kontiki_schedule::JobId;
use serde_json::Value;
use tokio::net::TcpListener;

use super::core::CoreHandle;
use super::{pages, status};
use crate::runtime::run_blocking;

#[derive(Clone)]
struct HttpState {
    core: CoreHandle,
    history: Option<Arc<PathBuf>>,
}

/// Serves HTTP until the future is dropped.
pub(super) async fn serve(listener: TcpListener, core: CoreHandle, history: Option<PathBuf>) {
    let pages = HttpState { core, history: history.map(Arc::new) };
    let routes = Router::new()
        .route("/", get(overview_page))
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

async fn fetch_status(pages: &HttpState) -> Result<Value, Response> {
    let status = pages.core.call(|core, now| status::cluster_json(&core.scheduler, now)).await;
    status.map_err(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn overview_page(State(pages): State<HttpState>) -> Response {
    match fetch_status(&pages).await {
        Ok(status) => Html(pages::render_overview(&status)).into_response(),
        Err(response) => response,
    }
}

async fn status_json(State(pages): State<HttpState>) -> Response {
    match fetch_status(&pages).await {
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
async fn job_page(State(pages): State<HttpState>, Path(job): Path<String>) -> Response {
    let Ok(id) = job.parse::<JobId>() else { return StatusCode::NOT_FOUND.into_response() };
    let live_status = match pages.core.call(move |core, now| core.job_status(id, now)).await {
        Ok(live_status) => live_status,
        Err(_) => return StatusCode::SERVICE_UNAVAILABLE.into_response(),
    };
    let from_history = async || serde_json::from_slice(&read_history(&pages, &job).await?).ok();
    let job = match live_status {
        Some(job) => Some(job),
        None => from_history().await,
    };
    match job {
        Some(job) => Html(pages::render_job(&job)).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Serves the history of an ended job as JSON, including jobs from before a restart.
async fn history_json(State(pages): State<HttpState>, Path(job): Path<String>) -> Response {
    match read_history(&pages, &job).await {
        Some(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Reads the history file of an ended job.
async fn read_history(pages: &HttpState, job: &str) -> Option<Vec<u8>> {
    let job = job.trim_end_matches(".json").parse::<JobId>().ok()?;
    let path = pages.history.as_ref()?.join(format!("{job}.json"));
    run_blocking(move || std::fs::read(path)).await.ok()?.ok()
}
