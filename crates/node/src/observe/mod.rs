//! Observability: the HTTP server, `INFO`, and operator log messages.

pub(crate) mod certificates;
pub(crate) mod event_log;
pub(crate) mod http;
pub(crate) mod info;
mod metrics_page;
mod service_metrics;
pub(crate) mod startup_timing;
pub(crate) mod storage_metrics;
