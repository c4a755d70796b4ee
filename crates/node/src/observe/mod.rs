//! Observability: the HTTP server, `INFO`, and operator log messages.

pub(crate) mod certificates;
pub(crate) mod elections;
pub(crate) mod event_log;
pub(crate) mod http;
pub(crate) mod info;
mod metrics_page;
pub(crate) mod sampler;
mod service_metrics;
pub(crate) mod startup_timing;
pub(crate) mod storage_metrics;
