//! The transport between Kontiki nodes, and from native clients to nodes.
//!
//! - [`proto`]: messages, service traits and clients, generated from the files in `proto/`.
//! - [`serve`] hosts the [`Kv`](proto::kv_server::Kv) and [`Admin`](proto::admin_server::Admin)
//!   services and the peer transport on one listener, protected by one [`Security`].
//! - [`PeerTransport`] carries opaque frames between nodes. It never blocks, preserves order within
//!   a connection, and drops frames rather than buffering without bound.
//! - [`connect`] opens a channel for a native client. [`Failure`] describes failed writes on both
//!   sides.
//!
//! This crate knows nothing about terms, groups or commands. Higher layers interpret the frames,
//! and decide whether an authenticated peer may vote.

mod auth;
mod call_memory;
mod caller_certificate;
mod certificate;
mod channel;
mod connection_limit;
mod demand;
mod demux;
mod error_chain;
mod failure;
mod import_epoch;
mod incoming;
mod key_form;
mod live_security;
mod liveness;
mod node_addresses;
mod peer;
mod refused_certificate;
mod resolver;
mod security;
mod serve;
mod tls_stream;
pub mod unary;

pub use certificate::{CertificateFault, CertificateReport};
pub use channel::{
    Authenticated, ConnectError, Token, connect, connect_lazy, connect_lazy_watched,
    connect_lazy_with_window,
};
pub use demand::{Demand, Role};
pub use failure::{Failure, FailureCode, Outcome, never_sent};
pub use import_epoch::{import_epoch_of, with_import_epoch};
pub use incoming::{Connection, HttpListener};
pub use key_form::KeyForm;
pub use live_security::{LiveSecurity, SecurityChanges, TlsMode};
pub use peer::{
    ClusterId, Dropped, Local, PROTOCOL_VERSION, PeerConfig, PeerEvent, PeerStats, PeerTransport,
};
pub use refused_certificate::log_refused_certificate;
pub use security::{ClientCertificates, Secret, Security, SecurityError, Tls};
pub use serve::{Limits, NodeServices, ServeError, serve, serve_node, serve_peers, serve_routes};
pub use tls_stream::caller_address;

/// Generated from `proto/kontiki/v1/*.proto`; the documentation is in those files.
#[expect(missing_docs, clippy::all, reason = "generated code")]
pub mod proto {
    include!("generated/kontiki.v1.rs");
}
